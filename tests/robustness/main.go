// Robustness runs a server with etcd's flags and API under etcd's robustness framework.
//
//	robustness [FLAGS] SERVER...
//
// Run it with `make robustness`; README.md says what it checks. The exit code is 0 if all rounds are
// valid, 1 if one is invalid, and otherwise 2. A round that is not valid keeps its files in TMPDIR.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/traffic"
)

var (
	rounds         = flag.Int("rounds", 36, "the number of rounds; 9 have every fault, and 36 every fault with every traffic")
	firstRound     = flag.Int("first", 0, "the number of the first round, which decides its fault and traffic")
	onlyFault      = flag.String("fault", "", "cause only this fault; rollback loses data, and has to be invalid")
	requestRate    = flag.Float64("qps", 200, "requests a second")
	tamper         = flag.Bool("tamper", false, "also falsify each history in five ways, each of which has to be judged invalid")
	requestTimeout = flag.Duration("timeout", time.Second, "the time limit of a request; etcd's own tests have 200ms")
	judgeTimeout   = flag.Duration("judge-timeout", time.Minute, "the time limit of the search for a linearization")
)

const (
	exitInvalid   = 1
	exitUndecided = 2
	// insideVariable is set once this program runs in its own namespaces.
	insideVariable = "QUORATE_ROBUSTNESS_INSIDE"
)

func main() {
	flag.Parse()
	if err := attempt(func() { check(checkFlags()); enterNamespaces() }); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(exitUndecided)
	}
	traffic.RequestTimeout = *requestTimeout
	var invalid, undecided int
	for number := *firstRound; number < *firstRound+*rounds; number++ {
		r, began := newRound(number), time.Now()
		fmt.Printf("round %d (%s)\n", number, r)
		switch err := attempt(r.run); {
		case err == nil:
			fmt.Printf("  valid, after %.0f s\n", time.Since(began).Seconds())
			os.RemoveAll(r.dir)
		case isViolation(err):
			invalid++
			fmt.Printf("  INVALID: %v; see %s\n", err, r.dir)
		default:
			undecided++
			fmt.Printf("  UNDECIDED: %v; see %s\n", err, r.dir)
		}
	}
	fmt.Printf("%d valid, %d invalid, %d undecided\n", *rounds-invalid-undecided, invalid, undecided)
	if invalid > 0 {
		os.Exit(exitInvalid)
	}
	if undecided > 0 {
		os.Exit(exitUndecided)
	}
}

func checkFlags() error {
	switch {
	case flag.NArg() == 0:
		return errors.New("the server's command is missing, such as: quorate node")
	case *rounds < 1 || *firstRound < 0 || *requestRate <= 0 || *requestTimeout <= 0 || *judgeTimeout <= 0:
		return errors.New("-first cannot be negative, and the other numbers have to be positive")
	case *onlyFault != "" && *onlyFault != rollback && !slices.Contains(faults, *onlyFault):
		return fmt.Errorf("there is no fault %q; choose from %v and %s", *onlyFault, faults, rollback)
	}
	_, err := exec.LookPath(flag.Arg(0))
	return err
}

// enterNamespaces executes this program again in new namespaces, with which the firewall's rules and all members end.
func enterNamespaces() {
	// The variable alone could be inherited, and the rounds would then empty the machine's own firewall.
	if os.Getenv(insideVariable) != "" && os.Getpid() == 1 {
		run("ip", "link", "set", "lo", "up")
		return
	}
	unshare := []string{"unshare", "--net", "--pid", "--fork", "--mount-proc", "--kill-child", must(os.Executable())}
	check(os.Setenv(insideVariable, "yes"))
	check(syscall.Exec(must(exec.LookPath("unshare")), append(unshare, os.Args[1:]...), os.Environ()))
}
