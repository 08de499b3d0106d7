// The watches of the part `calls`.

package main

import (
	"context"
	"fmt"

	v3 "go.etcd.io/etcd/client/v3"
)

const quietPrefix = "/registry/quiet/"

func (c *calls) measureWatches() {
	client := c.client(0)
	// These events tell a watcher that it has passed the whole history.
	must(client.Put(c.ctx, quietPrefix+"last", "x"))
	must(client.Put(c.ctx, prefix+"last", "x"))
	must(client.Delete(c.ctx, prefix+"last"))
	c.awaitIdle()

	resume := func(watchers int, name, watched string, after int64, events int, options ...v3.OpOption) {
		c.repeat(fmt.Sprintf("watch: resume %d on %s", watchers, name), func() {
			c.parallel(watchers, func(int) { c.awaitEvents(client, watched, after, events, options...) })
		})
	}
	busyEvents := c.keys/10 + 2
	resume(1, "a quiet prefix", quietPrefix, 1, 1)
	resume(100, "a quiet prefix", quietPrefix, 1, 1)
	for _, watchers := range []int{1, 20} {
		resume(watchers, "a busy prefix", prefix, c.oldRevision, busyEvents)
		resume(watchers, "a busy prefix with prev_kv", prefix, c.oldRevision, busyEvents, v3.WithPrevKV())
	}
	resume(1, "a busy prefix in fragments", prefix, c.oldRevision, busyEvents, v3.WithFragment())
	resume(1, "a busy prefix without puts", prefix, c.oldRevision, 1, v3.WithFilterPut())
	resume(1, "a busy prefix without deletes", prefix, c.oldRevision, busyEvents-1, v3.WithFilterDelete())

	c.repeat("watch: create, request progress and cancel", func() {
		watching, cancel := context.WithCancel(c.ctx)
		defer cancel()
		responses := client.Watch(watching, prefix, v3.WithPrefix(), v3.WithCreatedNotify())
		created := <-responses
		check(created.Err())
		// The answer is not awaited, because etcd may ignore a request for progress.
		check(client.RequestProgress(watching))
	})
}
