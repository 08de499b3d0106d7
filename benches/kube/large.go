// The part `large` fills one member with more than the 8 GiB that etcd recommends at most.

package main

import (
	"math/rand"

	v3 "go.etcd.io/etcd/client/v3"
)

func measureLarge(t *trial) {
	bytes := *gigabytes * 1e9
	stored := max(1, int(bytes) / *valueBytes)
	// etcd rounds values up to pages, and keeps the newest in its log as well.
	t.requireFreeDisk(2*bytes + 1e9)
	c := newCluster(t, 1)
	c.quotaBytes = max(c.quotaBytes, int(3*bytes))
	c.start()
	c.phase("fill", func() { c.fill(stored) })
	c.recordFootprint("after filling")
	c.recordRestart()
	c.recordFootprint("after the restart")
	c.phase("count", func() { checkCount("objects", c.count(c.client(0)), stored) })
	c.phase("10000 random gets", func() { c.getAtRandom(10000, stored) })
	c.phase("20 random pages of 500", func() {
		for range 20 {
			must(c.client(0).Get(c.ctx, key(rand.Intn(stored)), toPrefixEnd, v3.WithLimit(500)))
		}
	})
	c.recordFootprint("after reads")
}
