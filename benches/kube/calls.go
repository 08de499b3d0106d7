// The part `calls` measures each call on one member with N and with 10 N keys.
//
// A growth near 1 means that the cost is independent of the number of keys, and near 10 that it is linear.

package main

import (
	"fmt"
	"log"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// repeatFor lets all calls fit into about a minute.
	repeatFor = 80 * time.Millisecond
	// callLimit is small, so that the cost of the response does not hide that of finding its keys.
	callLimit = 20
)

type calls struct {
	*cluster
	keys int
	// oldRevision is a revision after which a tenth of the objects has been updated.
	oldRevision int64
	// cpuMicros has the processor time of each call by its name.
	cpuMicros map[string]float64
	// smaller is the run with a tenth of the keys, if this is the larger one.
	smaller *calls
}

func measureCalls(t *trial) {
	var smaller *calls
	for _, keys := range []int{*callKeys, 10 * *callKeys} {
		c := &calls{cluster: startCluster(t, 1), keys: keys, cpuMicros: map[string]float64{}, smaller: smaller}
		c.fill(keys)
		c.fill(keys / 10)
		c.oldRevision = must(c.client(0).Get(c.ctx, key(0))).Header.Revision
		c.fill(keys / 10)
		// What depends on the history comes first, because a faster engine repeats the writes more often.
		c.measureWatches()
		c.measureMaintenance()
		c.measureRanges()
		c.measureComparisons()
		c.measureWrites()
		c.measureDeletes()
		c.measureLeases()
		c.erase()
		smaller = c
	}
}

func isSelected(name string) bool { return strings.Contains(name, *callFilter) }

func (c *calls) repeat(name string, call func()) { c.measureCall(name, true, call) }

// once measures a call that would have nothing to do the second time.
func (c *calls) once(name string, call func()) { c.measureCall(name, false, call) }

func (c *calls) measureCall(name string, repeatable bool, call func()) {
	if !isSelected(name) {
		return
	}
	var result cost
	err := attempt(func() {
		result = c.measure(call)
		// The concurrent puts would be much of the cost of a cheap call, so that is measured again alone.
		if repeatable && result.cpuSeconds < repeatFor.Seconds() {
			result.cpuSeconds = c.meanCPUSeconds(call)
		}
	})
	if status.Code(err) == codes.Unimplemented {
		log.Printf("# %s: %v", name, err)
		return
	}
	if err != nil {
		panic(fmt.Errorf("%s with %d keys: %w", name, c.keys, err))
	}
	c.cpuMicros[name] = result.cpuSeconds * 1e6
	c.recordIn(fmt.Sprintf("calls: CPU µs with %d keys", c.keys), name, c.cpuMicros[name])
	if c.smaller != nil {
		c.recordIn("calls: growth of CPU time", name, c.cpuMicros[name]/c.smaller.cpuMicros[name])
		c.recordIn(fmt.Sprintf("calls: worst put with %d keys, ms", c.keys), name, result.worstPutMillis)
	}
}

func (c *calls) meanCPUSeconds(call func()) float64 {
	count, before := 0.0, c.sum((*process).cpuSeconds)
	for began := time.Now(); count == 0 || time.Since(began) < repeatFor; count++ {
		call()
	}
	return (c.sum((*process).cpuSeconds) - before) / count
}

// awaitIdle gives the member up to two seconds to finish work that would be charged to the next call.
func (c *calls) awaitIdle() {
	const interval = 100 * time.Millisecond
	for range 20 {
		before := c.sum((*process).cpuSeconds)
		time.Sleep(interval)
		if c.sum((*process).cpuSeconds)-before < interval.Seconds()/20 {
			return
		}
	}
}

// refill writes all objects again for a call that deletes them.
func (c *calls) refill() {
	if c.count(c.client(0)) < c.keys {
		c.fill(c.keys)
		c.awaitIdle()
	}
}
