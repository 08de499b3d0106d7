// Sends requests on a schedule, and sums up how long requests take.

package main

import (
	"log"
	"slices"
	"sync"
	"time"
)

// tailRequests is the least number of requests whose 99.9th percentile is not just the slowest one or two.
const tailRequests = 3000

type latencies struct {
	Requests, Failures                               int
	MedianMillis, P99Millis, P999Millis, WorstMillis float64
	// LongestGapMillis is the longest time without a success. Unlike the worst request, no timeout limits it.
	LongestGapMillis float64
}

// timedRequests may be used by any number of goroutines.
type timedRequests struct {
	mutex       sync.Mutex
	millis      []float64
	failures    int
	lastSuccess time.Time
	longestGap  time.Duration
}

// add records a request that ends now. With -slow-puts it logs the time in the form of `strace -ttt`.
func (r *timedRequests) add(began time.Time, err error) {
	took := time.Since(began)
	if *slowPuts > 0 && took >= *slowPuts {
		log.Printf("# a request that was due at %.6f took %v", float64(began.UnixMicro())/1e6, took)
	}

	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.millis = append(r.millis, took.Seconds()*1000)
	if r.lastSuccess.IsZero() {
		r.lastSuccess = began
	}
	r.longestGap = max(r.longestGap, time.Since(r.lastSuccess))

	if err == nil {
		r.lastSuccess = time.Now()
	} else if r.failures++; r.failures == 1 {
		log.Print("# a timed request failed: ", err)
	}
}

// take sums up the requests since the last call.
func (r *timedRequests) take() latencies {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	millis, failures, longestGap := r.millis, r.failures, r.longestGap
	r.millis, r.failures, r.lastSuccess, r.longestGap = nil, 0, time.Time{}, 0
	if len(millis) == 0 {
		return latencies{}
	}

	slices.Sort(millis)
	perMille := func(rank int) float64 { return millis[min(len(millis)*rank/1000, len(millis)-1)] }
	return latencies{len(millis), failures, perMille(500), perMille(990), perMille(999), perMille(1000), longestGap.Seconds() * 1000}
}

// onSchedule begins a call in each interval, whether or not the earlier ones have ended. A client that waited for
// its answers would send one request into a stall, and so hide it from the percentiles. For the same reason,
// each call is timed from when it was due.
//
// The schedule ends after `count` calls. If that is 0, it ends with the returned function, which in both cases waits
// for all calls.
func onSchedule(interval time.Duration, count int, call func(n int) error) (finish func() latencies) {
	var requests timedRequests
	var calls sync.WaitGroup
	stopped := make(chan struct{})

	calls.Go(func() {
		due := time.Now()
		for n := 0; count == 0 || n < count; n++ {
			began := due
			calls.Go(func() { requests.add(began, call(n)) })

			due = due.Add(interval)
			select {
			case <-stopped:
				return
			case <-time.After(time.Until(due)):
			}
		}
	})

	return func() latencies {
		if count == 0 {
			close(stopped)
		}
		calls.Wait()
		return requests.take()
	}
}

// recordTail records the slowest requests of a phase, if they are enough for that.
func (t *trial) recordTail(phase string, writes latencies) {
	if writes.Requests >= tailRequests {
		t.record(phase+": p99 of writes, ms", writes.P99Millis)
		t.record(phase+": "+p999OfWrites, writes.P999Millis)
		t.record(phase+": "+worstWrite, writes.WorstMillis)
	}
}
