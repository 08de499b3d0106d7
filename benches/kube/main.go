// Kube compares Quorate with etcd on the requests that kube-apiserver sends, through etcd's own client.
//
// Run it with `make bench-kube`; ARGS=-help lists the flags. It reads these variables:
//
//	QUORATE         Quorate's binary
//	QUORATE_FORMER  the binary of a former release, for the engine `former`
//	ETCD_DIR        the directory with etcd
//	KUBE_DIR        the directory with kube-apiserver, by default the testbed's cache
//	TMPDIR          where the members keep their data, which should be on a disk
//
// Figures go to stderr as they are measured, and Markdown tables to stdout at the end, also after an
// interrupt. The load shares the cores with the members, so their processor time is the figure to compare.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
)

var (
	partNames         = flag.String("parts", "load,tail,calls", "any of load, tail, calls, api, commands, kept, leases, ceiling, large, lists and apiserver, and of the shapes "+allShapes+"; \"shapes\" is all of those")
	engineNames       = flag.String("engines", "etcd,quorate", "any of etcd, quorate, and former, which is the release in QUORATE_FORMER")
	rounds            = flag.Int("rounds", 5, "how often each engine runs each part")
	objects           = flag.Int("objects", 50000, "load, tail, lists, apiserver: the number of objects, a multiple of 50")
	valueBytes        = flag.Int("size", 4096, "the bytes of each object")
	incompressible    = flag.Bool("incompressible", false, "use random values instead of ones that compress like objects")
	cycles            = flag.Int("cycles", 2, "load: cycles of as many random updates as objects, and a compaction")
	rate              = flag.Int("rate", 400, "tail: the writes in a second, which both engines have to bear")
	memberCount       = flag.Int("members", 0, "load, ceiling: the number of members, 1 or 3; by default 3 for load and 1 for ceiling")
	callKeys          = flag.Int("keys", 2000, "calls: the smaller number of keys; the larger is ten times that")
	callFilter        = flag.String("calls", "", "calls, api, leases: measure only those with this text in their names")
	grownDimension    = flag.String("grow", "", "api, commands: grow only one of keys, bytes, leases, watches and users, or none")
	ceilingKeys       = flag.Int("ceiling-keys", 5_000_000, "ceiling: the number of keys")
	ceilingValueBytes = flag.Int("ceiling-size", 64, "ceiling: the bytes of each value")
	gigabytes         = flag.Float64("gigabytes", 20, "large: the size of all objects together")
	memoryMiB         = flag.Int("memory-mib", 512, "lists: the member's memory limit")

	scale             = flag.Float64("scale", 1, "shapes, api, commands, kept, leases: a factor for the numbers of keys, requests and seconds")
	largestValueBytes = flag.Int("largest-size", 1024, "largest: the bytes of each object that is not a node's lease")
	clientThreads     = flag.String("client-threads", "", "run Quorate with each of these numbers of client threads, such as 0,2; by default it chooses")
	slowPuts          = flag.Duration("slow-puts", 0, "log when each timed request was due that takes this long, such as 30ms")
	profiledPhase     = flag.String("perf", "", "run perf record on member 0, which leads in the shapes, during the phase with this name")
)

const allShapes = "history,small,cold,flood-puts,upkeep,large-values,steady,largest"

var parts = map[string]func(*trial){
	"load":      measureLoad,
	"tail":      measureTail,
	"calls":     measureCalls,
	"api":       measureAPI,
	"commands":  measureCommands,
	"kept":      measureBackupsKept,
	"leases":    measureLeasesOnCopy,
	"ceiling":   measureCeiling,
	"large":     measureLarge,
	"lists":     measureLists,
	"apiserver": measureAPIServer,

	"history":      measureHistory,
	"small":        measureSmall,
	"cold":         measureCold,
	"flood-puts":   measureFloodPuts,
	"upkeep":       measureUpkeep,
	"large-values": measureLargeValues,
	"steady":       measureSteady,
	"largest":      measureLargest,
}

func chosenParts() []string {
	return strings.Split(strings.ReplaceAll(*partNames, "shapes", allShapes), ",")
}

func main() {
	log.SetFlags(0)
	flag.Parse()
	if task := os.Getenv(bystanderVariable); task != "" {
		runBystander(task)
		return
	}

	engines, err := findEngines(strings.Split(*engineNames, ","))
	if err = errors.Join(checkFlags(), err); err != nil {
		log.Fatal("error: ", err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	// Ctrl-C also ends a program that reads the output, which must not prevent the cleanup.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)

	// The pool is made now, so that no phase pays for it.
	valuePool()
	results := runRounds(ctx, engines)
	if *profiledPhase != "" && !hasProfiled {
		results.addError(fmt.Errorf("-perf: no phase had the name %q; it is what a figure has before its colon", *profiledPhase))
	}
	results.print()
	if ctx.Err() != nil {
		os.Exit(130)
	}
	if results.failed {
		os.Exit(1)
	}
}

func checkFlags() error {
	for _, name := range chosenParts() {
		if parts[name] == nil {
			return fmt.Errorf("there is no part %q; -help lists them", name)
		}
	}
	switch {
	case flag.NArg() > 0:
		return fmt.Errorf("%q is not a flag", flag.Arg(0))
	case min(*rounds, *rate, *objects, *valueBytes, *cycles, *memoryMiB, *largestValueBytes, *ceilingKeys, *ceilingValueBytes) < 1 || !(min(*gigabytes, *scale) > 0):
		return errors.New("counts and sizes have to be positive")
	case *objects%workers != 0:
		return fmt.Errorf("-objects has to be a multiple of %d", workers)
	case *memberCount != 0 && *memberCount != 1 && *memberCount != 3:
		return errors.New("-members has to be 1 or 3")
	case max(*largestValueBytes, *ceilingValueBytes) > maxBatchBytes:
		return fmt.Errorf("-largest-size and -ceiling-size can be at most %d", maxBatchBytes)
	case *valueBytes >= valuePoolBytes:
		return fmt.Errorf("-size has to be below %d", valuePoolBytes)
	case *callKeys < callLimit:
		return fmt.Errorf("-keys has to be at least %d", callLimit)
	}
	if *profiledPhase != "" {
		if _, err := exec.LookPath("perf"); err != nil {
			return fmt.Errorf("-perf needs perf, which is Debian's linux-perf: %w", err)
		}
	}
	return nil
}

// runRounds alternates between the engines, so that a change of the machine's speed affects all. Each round
// begins with another engine, so that none always follows the same one.
func runRounds(ctx context.Context, engines []engine) *report {
	results := &report{engines: engines}
	for round := 1; round <= *rounds; round++ {
		for _, part := range chosenParts() {
			figures := make([][]figure, len(engines))
			for turn := range engines {
				position := (turn + round - 1) % len(engines)
				engine := engines[position]
				log.Printf("# round %d of %d: %s on %s", round, *rounds, part, engine.name)
				measured, err := runTrial(ctx, part, engine)
				if ctx.Err() != nil {
					return results
				}
				if err != nil {
					log.Print("# ", err)
					results.addError(fmt.Errorf("%s on %s, round %d: %w", part, engine.name, round, err))
				}
				figures[position] = measured
			}
			results.addRound(figures)
		}
	}
	return results
}
