// Measures what work costs the members, and how long it holds up other clients.

package main

import (
	"io/fs"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

type cost struct {
	seconds float64
	// cpuSeconds is the sum of all members, and includes the concurrent puts.
	cpuSeconds     float64
	worstPutMillis float64
}

// inBackground repeats `step` with pauses. The returned function stops that, and waits for the last step.
func inBackground(pause time.Duration, step func(n int)) (stop func()) {
	var stopped atomic.Bool
	var group sync.WaitGroup
	group.Go(func() {
		for n := 0; n == 0 || !stopped.Load(); n++ {
			step(n)
			time.Sleep(pause)
		}
	})
	return func() {
		stopped.Store(true)
		group.Wait()
	}
}

// worstPutDuring writes 50 times a second during `work`, as Kubernetes' leader elections do.
func (c *cluster) worstPutDuring(work func()) (millis float64) {
	finish := onSchedule(bystanderInterval, 0, func(n int) error {
		_, err := c.client(n).Put(c.ctx, "/registry/leases/scheduler", "x")
		return err
	})
	err := attempt(work)
	puts := finish()
	check(err)
	return puts.WorstMillis
}

func (c *cluster) measure(work func()) (result cost) {
	result.worstPutMillis = c.worstPutDuring(func() {
		began, before := time.Now(), c.sum((*process).cpuSeconds)
		work()
		result.seconds = time.Since(began).Seconds()
		result.cpuSeconds = c.sum((*process).cpuSeconds) - before
	})
	return result
}

func (c *cluster) phase(name string, work func()) {
	defer c.profile(name)()
	result := c.measure(work)
	c.record(name+": seconds", result.seconds)
	c.record(name+": members' CPU seconds", result.cpuSeconds)
	c.record(name+": worst put meanwhile, ms", result.worstPutMillis)
	c.recordTail(name, c.writes.take())
}

func (c *cluster) sum(read func(*process) float64) (total float64) {
	for _, member := range c.members {
		total += read(member)
	}
	return total
}

// cpuSeconds is the processor time of the members, and of all programs that have ended.
func (c *cluster) cpuSeconds() float64 {
	var ended syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_CHILDREN, &ended))
	return c.sum((*process).cpuSeconds) + time.Duration(ended.Utime.Nano()+ended.Stime.Nano()).Seconds()
}

// awaitIdleWithin waits until each member uses less than a twentieth of a core, or until the time is over.
func (c *cluster) awaitIdleWithin(limit time.Duration) {
	// The interval is long if the wait may be, because work in the background can pause between its steps.
	interval := min(limit/20, time.Second)
	for began := time.Now(); time.Since(began) < limit; {
		before := c.sum((*process).cpuSeconds)
		time.Sleep(interval)
		if c.sum((*process).cpuSeconds)-before < float64(c.size)*interval.Seconds()/20 {
			return
		}
	}
}

func (c *cluster) largestMemoryMiB(label string) (largest float64) {
	for _, member := range c.members {
		largest = max(largest, member.memoryMiB(label))
	}
	return largest
}

func (c *cluster) recordFootprint(name string) {
	var blocks int64
	filepath.Walk(c.home(0), func(_ string, info fs.FileInfo, err error) error {
		// A running member may delete a file at any time.
		if err == nil {
			blocks += info.Sys().(*syscall.Stat_t).Blocks
		}
		return nil
	})
	c.record(name+": data dir, MiB", float64(blocks)/2048)
	c.record(name+": RSS, MiB", c.largestMemoryMiB("VmRSS"))
	c.record(name+": anonymous RSS, MiB", c.largestMemoryMiB("RssAnon"))
	c.record(name+": peak RSS, MiB", c.largestMemoryMiB("VmHWM"))
}

func (c *cluster) recordRestart() {
	c.kill()
	c.recordSeconds("restart after kill -9", c.start)
}

// electionsDuring counts the Raft terms that begin during `work`.
func (c *cluster) electionsDuring(work func()) float64 {
	before := c.term()
	work()
	return float64(c.term() - before)
}

func (c *cluster) term() (highest uint64) {
	for member, client := range c.clients {
		highest = max(highest, must(client.Status(c.ctx, clientURL(member))).RaftTerm)
	}
	return highest
}
