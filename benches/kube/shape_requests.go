// The keys, values, writes and watches that the shapes have in common.

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
)

const (
	groups         = 5000
	shapeBatchPuts = 100
)

func scaled(count int) int { return max(1, int(float64(count)**scale)) }

func group(object int) string { return fmt.Sprintf("%steam-%04d/", prefix, object%groups) }

func groupedKey(object int) string {
	return fmt.Sprintf("%sweb-%08x", group(object), uint32(object)*2654435761)
}

// share has some workers call `work` once for each number below `count`.
func (t *trial) share(workers, count int, work func(number int)) {
	var taken atomic.Int64
	t.parallel(workers, func(int) {
		for next := int(taken.Add(1)); next <= count && t.ctx.Err() == nil; next = int(taken.Add(1)) {
			work(next - 1)
		}
	})
}

// fillShuffled puts the first `count` keys in random order, and returns the revision of each.
func (s *shape) fillShuffled(count, bytes int, key func(int) string) (revisions []int64) {
	order, revisions := rand.Perm(count), make([]int64, count)
	batchPuts := max(1, min(shapeBatchPuts, maxBatchBytes/bytes))
	s.share(batchWriters, (count+batchPuts-1)/batchPuts, func(number int) {
		batch := order[number*batchPuts : min(count, (number+1)*batchPuts)]
		var puts []v3.Op
		for _, object := range batch {
			puts = append(puts, v3.OpPut(key(object), pooledValue(bytes)))
		}
		revision := s.commitPatiently(puts)
		for _, object := range batch {
			revisions[object] = revision
		}
	})
	return revisions
}

// commitPatiently repeats puts until they succeed, so that an election on a busy machine does not end the trial.
func (c *cluster) commitPatiently(puts []v3.Op) (revision int64) {
	c.retry(pollInterval, func() {
		answer, err := c.client(0).Txn(c.ctx).Then(puts...).Commit()
		if errors.Is(err, rpctypes.ErrNoSpace) {
			c.fail(err)
		}
		revision = must(answer, err).Header.Revision
	})
	return revision
}

// update has a comparison that always holds, so that several workers can write one key.
func (s *shape) update(worker int, key string, bytes int) {
	s.putIf(worker, v3.Compare(v3.ModRevision(key), ">", -1), key, pooledValue(bytes))
}

func (c *cluster) revision() int64 { return must(c.client(0).Get(c.ctx, "health")).Header.Revision }

// compact measures the compaction of the whole history, until the leader has finished it.
func (s *shape) compact() {
	revision := s.revision()
	s.beside("compact", func() { s.tolerate(s.client(0).Compact(s.ctx, revision, v3.WithCompactPhysical())) })
}

// watches are those of one kube-apiserver for each member, on one kind of object.
type watches struct {
	*trial
	events atomic.Int64
	stop   func()
}

func (s *shape) watchOnEachMember(watched string) *watches {
	// A follower that is behind would also send the events of earlier writes.
	s.awaitCaughtUp()
	watching, stop := context.WithCancel(s.ctx)
	w := &watches{trial: s.trial, stop: stop}
	for _, client := range s.clients {
		responses := client.Watch(watching, watched, v3.WithPrefix(), v3.WithPrevKV(), v3.WithCreatedNotify())
		<-responses
		go func() {
			var last v3.WatchResponse
			for last = range responses {
				w.events.Add(int64(len(last.Events)))
			}
			if watching.Err() == nil {
				s.fail(fmt.Errorf("the watch of %s ended: %v", watched, last.Err()))
			}
		}()
	}
	return w
}

// await waits until the watches have had this many events each.
func (w *watches) await(events int) {
	w.retry(5*time.Millisecond, func() {
		if missing := shapeMembers*events - int(w.events.Load()); missing > 0 {
			panic(fmt.Errorf("the watches lack %d events", missing))
		}
	})
}
