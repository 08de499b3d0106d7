// Finds the programs of the engines that are compared.

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

type engine struct {
	name string
	// server is the command that runs a member, and takes etcd's flags.
	server []string
}

// isBaseline says whether Quorate's figures are divided by this engine's.
func (e engine) isBaseline() bool { return e.name == "etcd" || e.name == "former" }

// findEngines returns the named engines, the baselines first, and Quorate once for each number of -client-threads.
func findEngines(names []string) ([]engine, error) {
	var engines []engine
	etcdDir, former, quorate := os.Getenv("ETCD_DIR"), os.Getenv("QUORATE_FORMER"), os.Getenv("QUORATE")
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		var found engine
		switch name {
		case "etcd":
			found = engine{name, []string{filepath.Join(etcdDir, "etcd")}}
		case "former":
			found = engine{name, []string{former, "node"}}
		case "quorate":
			found = engine{name, []string{quorate, "node"}}
		default:
			return nil, fmt.Errorf("there is no engine %q, only etcd, former and quorate", name)
		}
		if name == "etcd" && etcdDir == "" {
			return nil, fmt.Errorf("cannot find %s; set ETCD_DIR", name)
		}
		if _, err := exec.LookPath(found.server[0]); err != nil {
			return nil, fmt.Errorf("cannot find %s; check ETCD_DIR, QUORATE_FORMER and QUORATE: %w", name, err)
		}
		if found.isBaseline() || *clientThreads == "" {
			engines = append(engines, found)
			continue
		}
		for threads := range strings.SplitSeq(*clientThreads, ",") {
			if _, err := strconv.ParseUint(threads, 10, 8); err != nil {
				return nil, fmt.Errorf("-client-threads takes numbers from 0 to 255, not %q", threads)
			}
			server := append([]string{"env", "QUORATE_CLIENT_THREADS=" + threads}, found.server...)
			engines = append(engines, engine{"quorate with " + threads + " client threads", server})
		}
	}
	return engines, nil
}
