// Collects the durations of puts, and says when the slow ones were sent.

package main

import (
	"log"
	"slices"
	"sync"
	"time"
)

// putDurations may be used by any number of goroutines.
type putDurations struct {
	mutex  sync.Mutex
	millis []float64
}

// add records a put that ends now. With -slow-puts it logs the time in the form of `strace -ttt`.
func (d *putDurations) add(began time.Time, member int) {
	took := time.Since(began)
	if *slowPuts > 0 && took >= *slowPuts {
		log.Printf("# a put through member %d, sent at %.6f, took %v", member, float64(began.UnixMicro())/1e6, took)
	}
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.millis = append(d.millis, took.Seconds()*1000)
}

// take returns the sorted durations since the last call.
func (d *putDurations) take() (millis []float64) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	millis, d.millis = d.millis, nil
	slices.Sort(millis)
	return millis
}
