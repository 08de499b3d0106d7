// Starts, asks and kills the members of a round.

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	clientPort = 2379
	peerPort   = 2380
	// keptEntries is small, so that a member that is away for seconds needs a snapshot.
	keptEntries = 50
)

type member struct {
	*clientv3.Client
	round *round
	// number is 1, 2 or 3.
	number int
	// home has the data dir, and is another one after the member was replaced.
	home         string
	clusterState string
	process      *os.Process
	ended        chan struct{}
}

func host(number int) string      { return fmt.Sprint("127.0.1.", number) }
func url(number, port int) string { return fmt.Sprintf("http://%s:%d", host(number), port) }

func (r *round) newMember(number int) *member {
	m := &member{round: r, number: number, clusterState: "new"}
	m.home = filepath.Join(r.homes(), m.name())
	m.Client = must(clientv3.New(clientv3.Config{Endpoints: []string{m.clientURL()}, Logger: zap.NewNop()}))
	return m
}

func (m *member) name() string      { return fmt.Sprint("n", m.number) }
func (m *member) clientURL() string { return url(m.number, clientPort) }
func (m *member) peerURL() string   { return url(m.number, peerPort) }

// groupID is the group of the member's process, by which the firewall tells its connections from others.
func (m *member) groupID() uint32 { return uint32(5000 + m.number) }

func (m *member) start() {
	command := exec.Command(flag.Arg(0), slices.Concat(flag.Args()[1:], []string{
		"--name", m.name(),
		"--data-dir", filepath.Join(m.home, "data"),
		"--listen-client-urls", m.clientURL(),
		"--advertise-client-urls", m.clientURL(),
		"--listen-peer-urls", m.peerURL(),
		"--initial-advertise-peer-urls", m.peerURL(),
		"--initial-cluster", fmt.Sprintf("n1=%s,n2=%s,n3=%s", url(1, peerPort), url(2, peerPort), url(3, peerPort)),
		"--initial-cluster-state", m.clusterState,
		"--snapshot-count", fmt.Sprint(keptEntries),
		"--snapshot-catchup-entries", fmt.Sprint(keptEntries),
		"--max-wals", "0",
		"--watch-progress-notify-interval", "100ms",
	})...)
	output := must(os.OpenFile(filepath.Join(m.round.dir, m.name()+".out"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))
	defer output.Close()
	command.Stdout, command.Stderr = output, output
	// Both engines would read such variables as settings.
	command.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "ETCD_") })
	command.Env = append(command.Env, fmt.Sprint("QUORATE_CLIENT_THREADS=", m.round.clientThreads))
	if m.round.limitsSeed != 0 {
		// The members get different limits, which must not change their data.
		command.Env = append(command.Env, fmt.Sprint("QUORATE_TEST_LIMITS=", 10*m.round.limitsSeed+slices.Index(m.round.members, m)))
	}
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(os.Getuid()), Gid: m.groupID()}}
	check(command.Start())
	ended := make(chan struct{})
	m.process, m.ended = command.Process, ended
	go func() {
		command.Wait()
		close(ended)
	}()
}

func (m *member) checkAlive() {
	select {
	case <-m.ended:
		panic(violation{fmt.Errorf("%s has ended by itself", m.name())})
	default:
	}
}

// end kills a member that may have ended already.
func (m *member) end() {
	m.process.Kill()
	<-m.ended
}

// kill kills running members at the same moment.
func kill(members ...*member) {
	for _, m := range members {
		m.checkAlive()
		m.process.Kill()
	}
	for _, m := range members {
		<-m.ended
	}
}

func start(members ...*member) {
	for _, m := range members {
		m.start()
	}
}

func awaitReady(members ...*member) {
	for _, m := range members {
		retry("read from "+m.name(), func(ctx context.Context) error {
			m.checkAlive()
			m.ActiveConnection().ResetConnectBackoff()
			_, err := m.Get(ctx, "ready")
			return err
		})
	}
}

func (m *member) status() (status *clientv3.StatusResponse) {
	retry("get the status of "+m.name(), func(ctx context.Context) (err error) {
		status, err = m.Status(ctx, m.clientURL())
		return err
	})
	return status
}

func (m *member) isLeader() bool {
	status := m.status()
	return status.Leader == status.Header.MemberId
}

// awaitPurge waits until a member that is away can no longer catch up from this one's log.
func (m *member) awaitPurge() {
	// A purge goes only as far as the checkpoint was durable at the purge before.
	for range 3 {
		wanted := m.status().RaftAppliedIndex + keptEntries + 10
		sleepBetween(1100, 1200)
		retry("wait for a purge on "+m.name(), func(context.Context) error {
			if m.status().RaftAppliedIndex < wanted {
				return errors.New("too few entries are applied")
			}
			return nil
		})
	}
}
