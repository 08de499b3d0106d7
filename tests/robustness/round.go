// One round: three members get traffic and a fault, and what the clients have recorded is judged.

package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
)

const maxRoundTime = 6 * time.Minute

type round struct {
	fault         string
	traffic       namedTraffic
	clientThreads int
	// limitsSeed draws tiny limits for the engine, so that small loads take its paths for large ones. 0 keeps the defaults.
	limitsSeed int
	// bulkBytes is the size of the first value of each bulk key.
	bulkBytes int

	dir       string
	members   []*member
	endpoints []string
	ids       identity.Provider
	clients   *client.ClientSet
}

// newRound meets each pair of a fault and a traffic once in 36 rounds, because 9 and 4 have no common divisor.
func newRound(number int) *round {
	r := &round{
		fault:   cmp.Or(*onlyFault, faults[number%len(faults)]),
		traffic: traffics[number%len(traffics)],
		// By the number alone, a traffic would always or never have client threads.
		clientThreads: 2 * ((number + number/len(traffics)) % 2),
		bulkBytes:     600,
	}
	if number%7 < 4 {
		r.limitsSeed = number + 1
	}
	if number%5 == 1 {
		r.bulkBytes = 80_000
	}
	return r
}

func (r *round) String() string {
	return fmt.Sprintf("%s, %s, %d client threads, %d kB, limits %d", r.fault, r.traffic.name, r.clientThreads, bulkKeys*r.bulkBytes/1000, r.limitsSeed)
}

// homes has a directory for each member that the round has had.
func (r *round) homes() string { return filepath.Join(r.dir, "members") }

// run panics unless the round is valid.
func (r *round) run() {
	r.dir = must(os.MkdirTemp("", "quorate-robustness-"))
	ctx, cancel := context.WithTimeout(context.Background(), maxRoundTime)
	defer cancel()
	restoreLinks()
	for number := 1; number <= 3; number++ {
		m := r.newMember(number)
		defer m.Close()
		m.start()
		defer m.end()
		r.members, r.endpoints = append(r.members, m), append(r.endpoints, m.clientURL())
	}
	go func() {
		for ; ctx.Err() == nil; time.Sleep(keepInterval) {
			keepLogs(r.homes())
		}
	}()
	awaitReady(r.members...)
	reports, hashes := r.record(ctx)
	kill(r.members...)
	keepLogs(r.homes())

	h := history{reports, readPersistedRequests(r.homes()), r.traffic.ExpectUniqueRevision()}
	fmt.Printf("  %s, %d snapshots installed\n", h, r.countSnapshots())
	if err := h.judge(errorLogger()); err != nil {
		panic(errors.Join(err, h.save(filepath.Join(r.dir, "history"))))
	}
	if len(slices.Compact(slices.Clone(hashes))) > 1 {
		panic(violation{fmt.Errorf("the members' hashes differ: %+v", hashes)})
	}
	if *tamper {
		h.checkFalsificationsAreRejected()
	}
}

type storeHash struct {
	hash            uint32
	compactRevision int64
}

// record causes the fault amid traffic. It returns what the clients saw, and each member's hash at the end.
func (r *round) record(ctx context.Context) ([]report.ClientReport, []storeHash) {
	began := time.Now()
	r.ids = identity.NewIDProvider()
	r.clients = client.NewSet(r.ids, began)
	defer r.clients.Close()
	watchers := client.NewSet(r.ids, began)
	check(traffic.CheckEmptyDatabaseAtStart(ctx, zap.NewNop(), r.endpoints, r.clients))
	lastRevision, watched := make(chan int64, 1), make(chan error, 1)
	defer close(lastRevision)
	go func() {
		watched <- client.CollectClusterWatchEvents(context.Background(), client.CollectClusterWatchEventsParam{
			Lg: zap.NewNop(), Endpoints: r.endpoints, MaxRevisionChan: lastRevision, ClientSet: watchers})
	}()

	r.fillBulkKeys(ctx)
	r.duringTraffic(ctx, func() {
		sleepBetween(2000, 4000)
		r.causeFault()
		sleepBetween(2000, 3000)
	})
	time.Sleep(time.Second)

	revision := r.writeLast()
	var hashes []storeHash
	for _, m := range r.members {
		// This recorded read shows the judge all that the member has.
		must(must(r.clients.NewClient([]string{m.clientURL()})).Range(ctx, "/", "z", 0, 0, false))
		answer := must(m.HashKV(ctx, m.clientURL(), revision))
		hashes = append(hashes, storeHash{answer.Hash, answer.CompactRevision})
	}
	lastRevision <- revision
	select {
	case err := <-watched:
		check(err)
	case <-time.After(time.Minute):
		panic(violation{errors.New("a watch has not reached the last revision")})
	}
	return slices.Concat(r.clients.Reports(), watchers.Reports()), hashes
}

// writeLast ends the history with a write that succeeds, which the framework's validation needs.
func (r *round) writeLast() (revision int64) {
	writer := must(r.clients.NewClient(r.endpoints))
	var answer *clientv3.PutResponse
	retry("write the last key", func(ctx context.Context) (err error) {
		answer, err = writer.Put(ctx, "last", fmt.Sprint(r.ids.NewRequestID()))
		return err
	})
	return answer.Header.Revision
}

// countSnapshots looks for the message of either engine, to show whether a fault had the intended effect.
func (r *round) countSnapshots() (count int) {
	for _, m := range r.members {
		output := must(os.ReadFile(filepath.Join(r.dir, m.name()+".out")))
		count += bytes.Count(output, []byte("installed a snapshot")) + bytes.Count(output, []byte(`"applied snapshot"`))
	}
	return count
}
