// The part `tail` has the phases of `load`, beside writes at one rate that both engines can bear.
//
// At full load the faster engine does more in the same time, and a request mostly waits for the others.

package main

import (
	"fmt"
	"math/rand"
	"time"

	v3 "go.etcd.io/etcd/client/v3"
)

const (
	// The report looks for these figures.
	p999OfWrites = "p99.9 of writes, ms"
	worstWrite   = "worst write, ms"
	// writePhaseWrites is the number of objects that are created, and then updated.
	writePhaseWrites = 8000
	// readPhaseWrites is the least number of writes beside work that may be over in a moment.
	readPhaseWrites = 4000
)

var tailPhases = []string{"create", "update", "compact", "list in pages of 500", "list in pages of 10000",
	"random gets", "watcher catches up", "defragment one"}

type tail struct{ *cluster }

func measureTail(t *trial) {
	if *objects < writePhaseWrites {
		skip(fmt.Errorf("-objects has to be at least %d", writePhaseWrites))
	}

	l := tail{startCluster(t, 3)}
	// The other objects are put one by one, so that the logs are as long as those of a cluster in use, and are purged.
	l.share(workers, *objects-writePhaseWrites, func(object int) { must(l.client(object).Put(l.ctx, key(object), newValue())) })
	l.awaitQuietDisk()

	l.record("elections", l.electionsDuring(func() {
		l.beside("create", errand{WritesObjects: true, Creates: true, Count: writePhaseWrites}, func() {})

		created := l.currentRevision()
		awaitUpdates := func(member int) { l.awaitEvents(l.client(member), prefix, created, writePhaseWrites, v3.WithPrevKV()) }
		l.beside("update", errand{WritesObjects: true, Count: writePhaseWrites}, func() { l.parallel(updateWatchers, awaitUpdates) })
		updated := l.currentRevision()

		l.besideUpdates("list in pages of 500", func() { l.list(l.client(0), 500) })
		l.besideUpdates("list in pages of 10000", func() { l.list(l.client(1), 10000) })
		l.besideUpdates("random gets", l.getOnSchedule)
		l.besideUpdates("watcher catches up", func() { awaitUpdates(0) })
		l.besideUpdates("compact", func() { must(l.client(0).Compact(l.ctx, updated, v3.WithCompactPhysical())) })
		l.besideUpdates("defragment one", func() { must(l.client(0).Defragment(l.ctx, clientURL(0))) })
	}))
}

func (l tail) currentRevision() int64 { return must(l.client(0).Get(l.ctx, "health")).Header.Revision }

func (l tail) getOnSchedule() {
	gets := onSchedule(time.Second/time.Duration(*rate), readPhaseWrites, func(n int) error {
		_, err := l.client(n).Get(l.ctx, key(rand.Intn(*objects)))
		return err
	})()
	checkCount("failed gets", gets.Failures, 0)
}

// besideUpdates does `work` once, and goes on writing until the writes are enough for their percentiles.
func (l tail) besideUpdates(phase string, work func()) {
	l.beside(phase, errand{WritesObjects: true}, func() {
		enough := time.After(readPhaseWrites * time.Second / time.Duration(*rate))
		work()
		<-enough
	})
}

func (l tail) beside(phase string, task errand, work func()) {
	defer l.profile(phase)()
	// After a failed write, the watchers would wait for its event for ever.
	maxPhase := 2*time.Minute + writePhaseWrites*time.Second/time.Duration(*rate)
	overdue := time.AfterFunc(maxPhase, func() { l.fail(fmt.Errorf("%s takes over %v; try a lower -rate", phase, maxPhase)) })
	defer overdue.Stop()

	finish := l.startBystander(task)
	before := l.sum((*process).cpuSeconds)
	work()
	writes := finish().Puts

	l.record(phase+": members' CPU seconds", l.sum((*process).cpuSeconds)-before)
	l.record(phase+": median of writes, ms", writes.MedianMillis)
	l.recordTail(phase, writes)
	if writes.Failures > 0 {
		l.record(phase+": "+failedBystanderRequests, float64(writes.Failures))
	}
}

func tailTargets() (all []target) {
	for _, phase := range tailPhases {
		all = append(all, target{"tail", phase + ": " + p999OfWrites, 0.5, true}, target{"tail", phase + ": " + worstWrite, 1, true})
	}
	return all
}
