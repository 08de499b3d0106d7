// The part `join` measures the time until a new member serves, and until a restored one does.

package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
)

// paddingEntries is more than etcd keeps in its log for followers. After the few batches alone, it
// would send its log to the new member, and not a snapshot as in a cluster that has run for a while.
const paddingEntries = 12000

func measureJoin(t *trial) {
	bytes := *joinMiB << 20
	stored := bytes / *valueBytes
	// There are two data dirs, a log and a snapshot at the same time.
	t.requireFreeDisk(7*float64(bytes) + 1e9)
	c := startCluster(t, 1)
	c.fill(stored)
	c.parallel(workers, func(int) {
		for range paddingEntries / workers {
			must(c.client(0).Put(c.ctx, otherKey, "x"))
		}
	})
	c.recordSeconds("a new member serves", c.addMember)
	checkCount("objects", c.count(c.client(1)), stored)

	file := must(os.Create(filepath.Join(t.dir, "snapshot.db")))
	defer file.Close()
	c.recordSeconds("save a snapshot", func() { c.saveSnapshot(file) })
	// Otherwise the kernel would write the file during the restore.
	check(file.Sync())
	c.erase()

	restored := newCluster(t, 1)
	restored.recordSeconds("a restored member serves", func() {
		restored.restore(file.Name())
		restored.start()
	})
	checkCount("objects", restored.count(restored.client(0)), stored)
}

// addMember adds a learner, promotes it, and waits until it answers a linearizable read.
func (c *cluster) addMember() {
	member := c.size
	c.size++
	id := must(c.client(0).MemberAddAsLearner(c.ctx, []string{peerURL(member)})).Member.ID
	c.spawnMember(member, "--initial-cluster-state", "existing")
	c.retry(50*time.Millisecond, func() { must(c.client(0).MemberPromote(c.ctx, id)) })
	c.connect(member)
}

func (c *cluster) saveSnapshot(to io.Writer) {
	snapshot := must(c.client(0).SnapshotWithVersion(c.ctx)).Snapshot
	defer snapshot.Close()
	must(io.Copy(to, snapshot))
}

func (c *cluster) restore(path string) {
	words := append([]string{c.engine.restorer, "snapshot", "restore", path}, c.identityFlags(0)...)
	if output, err := c.command(words...).CombinedOutput(); err != nil {
		panic(fmt.Errorf("cannot restore %s: %w\n%s", path, err, output))
	}
}
