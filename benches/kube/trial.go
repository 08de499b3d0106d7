// Runs one part on one engine, and cleans up however that ends.
//
// No measurement can go on after an error, so the parts panic through `must` and `check`. The trial
// turns the first panic into its error, and cancels all requests.

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"syscall"
	"time"
)

// maxWait is long enough for a start that reads tens of gigabytes.
const maxWait = 20 * time.Minute

// errSkipped marks what this machine cannot measure, which is not a failure.
var errSkipped = errors.New("skipped")

type trial struct {
	ctx      context.Context
	fail     context.CancelCauseFunc
	part     string
	engine   engine
	dir      string
	figures  []figure
	cleanups []func()
}

// runTrial returns the figures of a part. After an error, it returns those that were measured before.
func runTrial(ctx context.Context, part string, engine engine) ([]figure, error) {
	dir, err := os.MkdirTemp("", "quorate-bench-kube-")
	if err != nil {
		return nil, err
	}
	t := &trial{part: part, engine: engine, dir: dir}
	t.ctx, t.fail = context.WithCancelCause(ctx)
	defer t.fail(nil)
	if err = attempt(func() { parts[part](t) }); err != nil {
		t.fail(err)
		err = context.Cause(t.ctx)
	}
	for _, cleanup := range slices.Backward(t.cleanups) {
		err = errors.Join(err, attempt(cleanup))
	}
	// Whole lists leave gigabytes of garbage, which would take page cache from the next engine. gRPC's buffer
	// pools are emptied only by a second collection. Without it, the next one would come only after gigabytes
	// more, and would stop this program for 100 ms or longer, in the middle of the next engine's puts.
	runtime.GC()
	debug.FreeOSMemory()
	return t.figures, errors.Join(err, os.RemoveAll(dir))
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func checkCount(what string, found, expected int) {
	if found != expected {
		panic(fmt.Errorf("found %d %s instead of %d", found, what, expected))
	}
}

func skip(reason error) { panic(fmt.Errorf("%w: %w", errSkipped, reason)) }

// attempt returns the error with which `work` panics, if it does.
func attempt(work func()) (err error) {
	defer func() {
		switch cause := recover().(type) {
		case nil:
		case error:
			err = cause
		default:
			err = fmt.Errorf("%v", cause)
		}
	}()
	work()
	return nil
}

func (t *trial) onCleanup(cleanup func()) { t.cleanups = append(t.cleanups, cleanup) }

func (t *trial) record(name string, value float64) { t.recordIn(t.part, name, value) }

func (t *trial) recordIn(table, name string, value float64) {
	log.Printf("%s\t%s\t%s\t%s", t.engine.name, table, name, formatNumber(value))
	t.figures = append(t.figures, figure{table, name, value})
}

func (t *trial) recordSeconds(name string, work func()) {
	began := time.Now()
	work()
	t.record(name+": seconds", time.Since(began).Seconds())
}

func (t *trial) parallel(count int, work func(worker int)) {
	var group sync.WaitGroup
	for worker := range count {
		group.Go(func() {
			if err := attempt(func() { work(worker) }); err != nil {
				t.fail(err)
			}
		})
	}
	group.Wait()
	check(context.Cause(t.ctx))
}

// retry repeats `work` until it does not panic, beginning at most once in each interval.
func (t *trial) retry(interval time.Duration, work func()) {
	deadline := time.Now().Add(maxWait)
	for {
		next := time.Now().Add(interval)
		err := attempt(work)
		if err == nil {
			return
		}
		if t.ctx.Err() != nil || next.After(deadline) {
			panic(err)
		}
		time.Sleep(time.Until(next))
	}
}

func (t *trial) requireFreeDisk(bytes float64) {
	var disk syscall.Statfs_t
	check(syscall.Statfs(t.dir, &disk))
	if free := float64(disk.Bavail) * float64(disk.Bsize); free < bytes {
		skip(fmt.Errorf("%s has %.1f GB free, but %.1f GB are needed; set TMPDIR", os.TempDir(), free/1e9, bytes/1e9))
	}
}
