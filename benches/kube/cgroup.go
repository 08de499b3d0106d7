// Creates a cgroup that limits the memory of a member, with either version of cgroups.

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

const cgroupRoot = "/sys/fs/cgroup"

// createMemoryCgroup returns a command that executes its arguments in a new cgroup, or skips the trial.
// A member has to be in the cgroup from its start, since it may read its limit then.
func (t *trial) createMemoryCgroup(limitBytes int) (launcher []string) {
	err := attempt(func() {
		parent, limitFile, swapFile := findMemoryController()
		dir := must(os.MkdirTemp(parent, "quorate-bench-kube-"))
		t.onCleanup(func() { check(os.Remove(dir)) })
		check(os.WriteFile(filepath.Join(dir, limitFile), []byte(strconv.Itoa(limitBytes)), 0))
		// A kernel without swap does not have this file.
		if _, err := os.Stat(filepath.Join(dir, swapFile)); err == nil {
			check(os.WriteFile(filepath.Join(dir, swapFile), []byte("0"), 0))
		}
		launcher = []string{"sh", "-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(dir, "cgroup.procs")}
		check(t.command(append(launcher, "true")...).Run())
	})
	if err != nil {
		skip(fmt.Errorf("cannot create a memory cgroup: %w", err))
	}
	return launcher
}

func findMemoryController() (parent, limitFile, swapFile string) {
	own := map[string]string{}
	for line := range strings.Lines(string(must(os.ReadFile("/proc/self/cgroup")))) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		own[fields[1]] = fields[2]
	}
	if path, found := own["memory"]; found {
		return filepath.Join(cgroupRoot, "memory", path), "memory.limit_in_bytes", "memory.swappiness"
	}
	if path, found := own[""]; found {
		// In version 2, a cgroup that has processes cannot limit its children, so the new one is a sibling.
		return filepath.Join(cgroupRoot, filepath.Dir(path)), "memory.max", "memory.swap.max"
	}
	panic(errors.New("the kernel has no memory controller"))
}
