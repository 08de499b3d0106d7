// Measures the phases of a shape. Member 0 leads when a phase begins, and serves the reads.

package main

import (
	"context"
	"errors"
	"log"
	"sync/atomic"
	"time"
)

const (
	shapeMembers = 3
	pollInterval = 20 * time.Millisecond
	// The report looks for these figures beside each that has a target.
	failedRequests          = "failed requests"
	failedBystanderRequests = "bystander's failed requests"
)

type shape struct {
	*cluster
	// failures counts the failed requests of the current phase.
	failures atomic.Int64
}

// usage is the time that a phase takes, and the processor time of the leader in it.
type usage struct{ seconds, leaderSeconds, busiestThreadSeconds float64 }

func newShape(t *trial, flags ...string) *shape {
	t.awaitQuietDisk()
	s := &shape{cluster: newCluster(t, shapeMembers)}
	s.flags = flags
	return s
}

// tolerate counts a failure instead of ending the trial, and prints the first one of a phase.
func (s *shape) tolerate(_ any, err error) {
	if err != nil && s.ctx.Err() == nil && s.failures.Add(1) == 1 {
		log.Print("# a request failed: ", err)
	}
}

// alone measures `work` without a bystander, whose requests would blur a small processor time.
func (s *shape) alone(name string, work func()) usage {
	s.moveLeaderToFirst()
	defer s.profile(name)()
	return s.recordUsage(name, work)
}

// beside also measures how long `work` holds up a bystander, whose requests count as processor time.
func (s *shape) beside(name string, work func()) {
	s.moveLeaderToFirst()
	defer s.profile(name)()
	stop := s.startBystander(errand{})
	s.recordUsage(name, work)
	seen := stop()
	s.record(name+": bystander's median put, ms", seen.Puts.MedianMillis)
	s.record(name+": bystander's worst put, ms", seen.Puts.WorstMillis)
	if seen.Puts.Failures > 0 {
		s.record(name+": bystander's longest time without a put, ms", seen.Puts.LongestGapMillis)
	}
	s.record(name+": bystander's worst keep-alive, ms", seen.KeepAlives.WorstMillis)
	s.record(name+": "+failedBystanderRequests, float64(seen.Puts.Failures+seen.KeepAlives.Failures))
}

func (s *shape) recordUsage(name string, work func()) (used usage) {
	s.failures.Store(0)
	leader, term := s.members[0], s.term()
	threadsBefore, leaderBefore, allBefore := leader.threadCPUSeconds(), leader.cpuSeconds(), s.sum((*process).cpuSeconds)
	began := time.Now()
	work()
	used.seconds = time.Since(began).Seconds()
	// What the followers still have to apply is a part of the cost.
	s.awaitCaughtUp()
	used.leaderSeconds = leader.cpuSeconds() - leaderBefore
	allSeconds := s.sum((*process).cpuSeconds) - allBefore
	for thread, seconds := range leader.threadCPUSeconds() {
		used.busiestThreadSeconds = max(used.busiestThreadSeconds, seconds-threadsBefore[thread])
	}
	s.record(name+": seconds", used.seconds)
	s.record(name+": members' CPU seconds", allSeconds)
	s.record(name+": leader's CPU seconds", used.leaderSeconds)
	s.record(name+": new terms", float64(s.term()-term))
	s.record(name+": "+failedRequests, float64(s.failures.Load()))
	return used
}

func (s *shape) awaitCaughtUp() {
	for _, client := range s.clients {
		s.retry(pollInterval, func() { must(client.Get(s.ctx, "health")) })
	}
}

func (s *shape) moveLeaderToFirst() {
	s.retry(pollInterval, func() {
		s.awaitCaughtUp()
		status := must(s.client(0).Status(s.ctx, clientURL(0)))
		if status.Leader == status.Header.MemberId {
			return
		}
		short, cancel := context.WithTimeout(s.ctx, 5*time.Second)
		defer cancel()
		for _, client := range s.clients[1:] {
			// The follower refuses, and the next try finds out whether the leader has agreed.
			client.MoveLeader(short, status.Header.MemberId)
		}
		panic(errors.New("member 0 does not become the leader"))
	})
}
