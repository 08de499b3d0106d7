// Runs the members of a cluster on loopback addresses, with one client for each.

package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	clientPort = 23790
	peerPort   = 23800
)

type cluster struct {
	*trial
	size       int
	quotaBytes int
	// flags are given to every member.
	flags []string
	// launchers is empty, or has a command for each member that prepares its process and then executes its arguments.
	launchers [][]string
	members   []*process
	clients   []*v3.Client
	// writes has the transactions of the current phase.
	writes timedRequests
}

// host derives an address from the process ID, so that several benchmarks can run on one machine.
func host(member int) string {
	pid := os.Getpid()
	return fmt.Sprintf("127.%d.%d.%d", 128+(pid>>8)%127, pid&0xff, member+1)
}

func address(member, port int) string { return net.JoinHostPort(host(member), strconv.Itoa(port)) }
func clientURL(member int) string     { return "http://" + address(member, clientPort) }
func peerURL(member int) string       { return "http://" + address(member, peerPort) }

// requireFreeAddress ensures that no request goes to a server that somebody else has started.
func requireFreeAddress(address string) { check(must(net.Listen("tcp", address)).Close()) }

func newCluster(t *trial, size int) *cluster {
	c := &cluster{trial: t, size: size, quotaBytes: 16 << 30}
	t.onCleanup(c.kill)
	return c
}

func startCluster(t *trial, size int) *cluster {
	c := newCluster(t, size)
	c.start()
	return c
}

// start returns when each member has answered a linearizable read.
func (c *cluster) start() {
	for member := range c.size {
		c.spawnMember(member)
	}
	for member := range c.size {
		c.connect(member)
	}
}

func (c *cluster) home(member int) string { return filepath.Join(c.dir, strconv.Itoa(member)) }

// identityFlags returns the flags that say which member of which cluster it is.
func (c *cluster) identityFlags(member int) []string {
	var peers []string
	for peer := range c.size {
		peers = append(peers, fmt.Sprintf("%d=%s", peer, peerURL(peer)))
	}
	return []string{
		"--name", strconv.Itoa(member),
		"--data-dir", filepath.Join(c.home(member), "data"),
		"--initial-advertise-peer-urls", peerURL(member),
		"--initial-cluster", strings.Join(peers, ","),
	}
}

// spawnMember puts `flags` last, where they override the usual ones.
func (c *cluster) spawnMember(member int, flags ...string) {
	requireFreeAddress(address(member, clientPort))
	var launcher []string
	if len(c.launchers) > 0 {
		launcher = c.launchers[member]
	}
	words := slices.Concat(launcher, c.engine.server, c.identityFlags(member), c.flags, []string{
		"--listen-client-urls", clientURL(member),
		"--advertise-client-urls", clientURL(member),
		"--listen-peer-urls", peerURL(member),
		"--quota-backend-bytes", strconv.Itoa(c.quotaBytes),
	}, flags)
	c.members = append(c.members, c.spawn(fmt.Sprint("member ", member), words...))
}

// connect uses a new client for each try, so that gRPC's backoff does not count as time to start.
func (c *cluster) connect(member int) {
	c.retry(10*time.Millisecond, func() {
		client := must(v3.New(v3.Config{Endpoints: []string{clientURL(member)}, Logger: zap.NewNop()}))
		short, cancel := context.WithTimeout(c.ctx, 150*time.Millisecond)
		defer cancel()
		if _, err := client.Get(short, "health"); err != nil {
			client.Close()
			panic(fmt.Errorf("cannot read from member %d: %w", member, err))
		}
		c.clients = append(c.clients, client)
	})
}

// client spreads any number of workers over the members.
func (c *cluster) client(worker int) *v3.Client { return c.clients[worker%len(c.clients)] }

func (c *cluster) kill() {
	for _, member := range c.members {
		member.kill()
	}
	for _, client := range c.clients {
		client.Close()
	}
	c.members, c.clients = nil, nil
}

// stop ends the members cleanly, one after the other.
func (c *cluster) stop() {
	for _, member := range c.members {
		member.stop()
	}
	c.kill()
}

// erase kills the members and deletes their data.
func (c *cluster) erase() {
	c.kill()
	for member := range c.size {
		check(os.RemoveAll(c.home(member)))
	}
}
