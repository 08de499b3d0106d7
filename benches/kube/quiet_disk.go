// Waits until the disk is done with what came before, so that no engine gets the stalls that another has caused.

package main

import (
	"log"
	"os"
	"syscall"
	"time"
)

const (
	// A virtual machine that returns free memory to its host does so every two seconds, and its disk stops meanwhile.
	quietFor      = 4500 * time.Millisecond
	quietSync     = 15 * time.Millisecond
	maxQuietWait  = time.Minute
	syncsInterval = 5 * time.Millisecond
)

// awaitQuietDisk returns when small syncs have been quick for a while.
func (t *trial) awaitQuietDisk() {
	syscall.Sync()
	probe := must(os.CreateTemp(t.dir, "probe"))
	defer os.Remove(probe.Name())
	defer probe.Close()

	began := time.Now()
	for lastStall := began; time.Since(lastStall) < quietFor; time.Sleep(syncsInterval) {
		check(t.ctx.Err())
		if time.Since(began) > maxQuietWait {
			log.Printf("# the disk still takes over %v for some syncs; the slowest requests will show that", quietSync)
			return
		}

		writing := time.Now()
		must(probe.WriteAt([]byte("x"), 0))
		check(probe.Sync())
		if time.Since(writing) > quietSync {
			lastStall = time.Now()
		}
	}
}
