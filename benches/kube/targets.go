// Quorate's targets for the slowest writes and the shapes, and the table that says which are reached.

package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

type target struct {
	part, figure string
	// limit is the greatest value that reaches the target.
	limit float64
	// ofEtcd says that the limit is one of the ratio to etcd's figure.
	ofEtcd bool
}

var targets = append(tailTargets(), []target{
	{"history", "compact: new terms", 0, false},
	{"history", "compact: bystander's worst keep-alive, ms", 50, false},
	{"small", "1000 lists of 100 keys: leader's CPU seconds", 0.4, true},
	{"small", "list all: leader's CPU seconds", 0.4, true},
	{"small", "delete all: new terms", 0, false},
	{"small", "delete all: bystander's worst keep-alive, ms", 100, false},
	{"cold", "start: seconds", 1, true},
	{"cold", "start and list: leader's disk reads", 1, true},
	{"flood-puts", "put: " + failedRequests, 0, false},
	{"flood-puts", "put: bystander's worst put, ms", 100, false},
	{"upkeep", "snapshot beside writes: seconds", 1, true},
	{"large-values", "update 1 MB: members' CPU seconds", 0.5, true},
	{"large-values", "get 1 MB: members' CPU seconds", 0.5, true},
	{"large-values", "update 32 KiB: members' CPU seconds", 0.5, true},
	{"large-values", "get 32 KiB: members' CPU seconds", 0.5, true},
	{"large-values", "watcher catches up on 32 KiB: members' CPU seconds", 0.25, true},
	{"steady", "idle: members' CPU seconds", 0.3, true},
	{"steady", "100 updates a second: members' CPU seconds", 0.4, true},
	{"largest", "update: leader's CPU µs each", 75, false},
	{"largest", "plain put: leader's busiest thread, CPU µs each", 15, false},
	{"largest", "compact: bystander's worst put, ms", 100, false},
	{"largest", "at the end: leader's peak RSS, MiB", 1024, false},
}...)

// printTargets judges one engine by the targets of the parts that were chosen.
func (r *report) printTargets(engine int) {
	var lines []string
	for _, t := range targets {
		if slices.Contains(chosenParts(), t.part) {
			limit := fmt.Sprint(t.limit)
			if t.ofEtcd {
				limit += " of etcd's"
			}
			values, verdict := r.judge(t, engine)
			lines = append(lines, fmt.Sprintf("| %s, %s | %s | %s | %s |", t.part, t.figure, limit, values.medianAndSpread(), verdict))
		}
	}
	if len(lines) == 0 {
		return
	}
	fmt.Printf("| target | at most | %s (min–max) | |\n|---|--:|--:|---|\n%s\n\n", r.engines[engine].name, strings.Join(lines, "\n"))
	if *scale != 1 {
		fmt.Printf("The targets are meant for -scale 1, and this run had %v.\n\n", *scale)
	}
}

// judge takes the median of the rounds, but a limit of zero has to hold in each.
func (r *report) judge(t target, engine int) (values samples, verdict string) {
	values = r.samples(t.part, t.figure, engine)
	if len(values) == 0 {
		return nil, "not measured"
	}
	if t.ofEtcd {
		if !r.hasEtcd() {
			return nil, "needs etcd"
		}
		if values = values.ratios(r.samples(t.part, t.figure, 0)); len(values) == 0 {
			return nil, "not measured on etcd"
		}
	}
	if values.middle() > t.limit || t.limit == 0 && values.largest() > 0 {
		return values, "**missed**"
	}
	// A request that fails early would otherwise look cheap and quick.
	phase, _, _ := strings.Cut(t.figure, ": ")
	for _, failures := range []string{failedRequests, failedBystanderRequests} {
		if r.samples(t.part, phase+": "+failures, engine).largest() > 0 {
			return values, "**missed**: " + failures
		}
	}
	return values, "reached"
}

func (s samples) largest() float64 { return slices.Max(append(slices.Collect(maps.Values(s)), 0)) }
