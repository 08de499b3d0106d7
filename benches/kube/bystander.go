// The bystander sends requests on a schedule, through each member in turn.
//
// It is a process of its own, because a goroutine would wait behind the thousands of a flood, and for the
// collection of a long list's garbage.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math/rand"
	"os"
	"time"

	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	// bystanderVariable makes this program a bystander, and has its errand as JSON.
	bystanderVariable = "QUORATE_BENCH_BYSTANDER"
	bystanderInterval = 20 * time.Millisecond
	bystanderTimeout  = 30 * time.Second
)

// errand is what a bystander sends. By default, it puts a small key and renews a lease every 20 ms until it is stopped.
type errand struct {
	URLs []string
	// WritesObjects has it write objects at -rate instead. It creates them if Creates is set, and else updates them.
	WritesObjects, Creates bool
	// Count is the number of objects that it writes, or 0 to go on until it is stopped.
	Count int
}

type bystanderResult struct{ Puts, KeepAlives latencies }

// startBystander returns once the bystander sends requests. The returned function ends it.
func (c *cluster) startBystander(task errand) (finish func() bystanderResult) {
	for member := range c.size {
		task.URLs = append(task.URLs, clientURL(member))
	}

	child := c.command(append([]string{must(os.Executable())}, os.Args[1:]...)...)
	child.Env, child.Stderr = append(child.Env, bystanderVariable+"="+string(must(json.Marshal(task)))), os.Stderr
	input, output := must(child.StdinPipe()), json.NewDecoder(must(child.StdoutPipe()))
	check(child.Start())
	c.onCleanup(func() {
		child.Process.Kill()
		child.Wait()
	})
	check(output.Decode(new(string)))

	return func() (result bystanderResult) {
		input.Close()
		check(output.Decode(&result))
		return result
	}
}

// runBystander sends requests until its input ends.
func runBystander(encodedErrand string) {
	var task errand
	check(json.Unmarshal([]byte(encodedErrand), &task))

	starting, cancel := context.WithTimeout(context.Background(), bystanderTimeout)
	defer cancel()
	var clients []*v3.Client
	for _, url := range task.URLs {
		client := must(v3.New(v3.Config{Endpoints: []string{url}, Logger: zap.NewNop()}))
		must(client.Get(starting, "health"))
		clients = append(clients, client)
	}

	repeat := func(interval time.Duration, call func(ctx context.Context, client *v3.Client, n int) (any, error)) func() latencies {
		return onSchedule(interval, task.Count, func(n int) error {
			limited, cancel := context.WithTimeout(context.Background(), bystanderTimeout)
			defer cancel()
			_, err := call(limited, clients[n%len(clients)], n)
			return err
		})
	}

	var finishPuts func() latencies
	finishKeepAlives := func() latencies { return latencies{} }
	if task.WritesObjects {
		valuePool()
		finishPuts = repeat(time.Second/time.Duration(*rate), task.writeObject)
	} else {
		lease := must(clients[0].Grant(starting, leaseSeconds)).ID
		finishPuts = repeat(bystanderInterval, func(ctx context.Context, client *v3.Client, _ int) (any, error) {
			return client.Put(ctx, "/bystander", "x")
		})
		finishKeepAlives = repeat(bystanderInterval, func(ctx context.Context, client *v3.Client, _ int) (any, error) {
			return client.KeepAliveOnce(ctx, lease)
		})
	}

	output := json.NewEncoder(os.Stdout)
	check(output.Encode("ready"))
	io.Copy(io.Discard, os.Stdin)
	if err := output.Encode(bystanderResult{finishPuts(), finishKeepAlives()}); err != nil {
		log.Print("# the bystander cannot report: ", err)
	}
}

// writeObject sends kube-apiserver's transaction. Two updates of one object may be under way at once, so an
// update compares its revision only with 0.
func (task errand) writeObject(ctx context.Context, client *v3.Client, n int) (any, error) {
	name, relation := key(rand.Intn(*objects)), ">"
	if task.Creates {
		name, relation = key(*objects-task.Count+n), "="
	}

	comparison := v3.Compare(v3.ModRevision(name), relation, 0)
	answer, err := client.Txn(ctx).If(comparison).Then(v3.OpPut(name, newValue())).Else(v3.OpGet(name)).Commit()
	if err == nil && !answer.Succeeded {
		err = fmt.Errorf("the revision of %s is not %s 0", name, relation)
	}
	return answer, err
}
