// The part `load` creates, updates, watches and lists objects with the requests of kube-apiserver.

package main

import (
	"cmp"
	"fmt"
	"math/rand"
	"slices"

	v3 "go.etcd.io/etcd/client/v3"
)

const updateWatchers = 3

type load struct {
	*cluster
	// revisions has the last revision of each object. Only one worker writes each object.
	revisions []int64
	// compacted is the revision before the last cycle of updates.
	compacted int64
}

func measureLoad(t *trial) {
	t.awaitQuietDisk()
	l := &load{cluster: startCluster(t, cmp.Or(*memberCount, 3)), revisions: make([]int64, *objects)}
	elections := l.electionsDuring(func() {
		l.phase("create", l.create)
		l.measureUpdates()
		l.recordFootprint("after updates")
		l.measureReads()
		l.recordFootprint("after lists")
		l.phase("defragment one", func() { must(l.client(0).Defragment(l.ctx, clientURL(0))) })
	})
	l.recordRestart()
	elections += l.electionsDuring(func() {
		l.phase("delete all", func() { must(l.client(0).Delete(l.ctx, prefix, v3.WithPrefix())) })
	})
	l.record("elections, besides those at a start", elections)
}

func (l *load) write(worker, object int) {
	name := key(object)
	l.revisions[object] = l.putIf(worker, v3.Compare(v3.ModRevision(name), "=", l.revisions[object]), name, newValue())
}

func (l *load) create() {
	share := *objects / workers
	l.parallel(workers, func(worker int) {
		for i := range share {
			l.write(worker, worker*share+i)
		}
	})
}

func (l *load) update() {
	share := *objects / workers
	l.parallel(workers+updateWatchers, func(worker int) {
		if worker >= workers {
			l.awaitUpdates(worker)
			return
		}
		for range share {
			l.write(worker, worker*share+rand.Intn(share))
		}
	})
}

func (l *load) awaitUpdates(worker int) {
	l.awaitEvents(l.client(worker), prefix, l.compacted, *objects, v3.WithPrevKV())
}

func (l *load) measureUpdates() {
	before := l.sum((*process).writtenBytes)
	for cycle := 1; cycle <= *cycles; cycle++ {
		l.compacted = slices.Max(l.revisions)
		l.phase(fmt.Sprintf("update with %d watchers %d", updateWatchers, cycle), l.update)
		l.phase(fmt.Sprint("compact ", cycle), func() {
			must(l.client(0).Compact(l.ctx, l.compacted, v3.WithCompactPhysical()))
		})
	}
	updatedBytes := l.size * *cycles * *objects * *valueBytes
	l.record("bytes written to disk per byte updated", (l.sum((*process).writtenBytes)-before)/float64(updatedBytes))
}

func (l *load) measureReads() {
	l.phase("list in pages of 500", func() { l.list(l.client(0), 500) })
	l.phase("list in pages of 10000", func() { l.list(l.client(1), 10000) })
	l.phase("list keys only", func() { l.list(l.client(2), 0, v3.WithKeysOnly()) })
	l.phase("count 200 times", func() {
		for range 200 {
			l.count(l.client(0))
		}
	})
	l.phase("random gets", func() { l.getAtRandom(*objects, *objects) })
	l.phase("watcher catches up", func() { l.awaitUpdates(0) })
	// One response of gRPC holds at most 2 GiB.
	if listBytes := *objects * *valueBytes; listBytes < 1<<30 {
		l.phase("4 whole lists at once", func() { l.parallel(4, func(int) { l.list(l.client(0), 0) }) })
	}
}
