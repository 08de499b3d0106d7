// The maintenance calls of the part `calls`.

package main

import (
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	v3 "go.etcd.io/etcd/client/v3"
)

func (c *calls) measureMaintenance() {
	client := c.client(0)
	// The client's own methods would open a connection for each call.
	maintenance := pb.NewMaintenanceClient(client.ActiveConnection())
	c.awaitIdle()
	c.repeat("status", func() { must(maintenance.Status(c.ctx, &pb.StatusRequest{})) })
	c.repeat("alarm list", func() { must(client.AlarmList(c.ctx)) })
	c.repeat("member list", func() { must(client.MemberList(c.ctx)) })
	c.repeat("Hash", func() { must(maintenance.Hash(c.ctx, &pb.HashRequest{})) })
	c.repeat("HashKV", func() { must(maintenance.HashKV(c.ctx, &pb.HashKVRequest{})) })
	c.repeat("HashKV at an old revision", func() {
		must(maintenance.HashKV(c.ctx, &pb.HashKVRequest{Revision: c.oldRevision}))
	})
	c.repeat("snapshot", func() { c.saveSnapshot(io.Discard) })
	c.once("compact", func() { must(client.Compact(c.ctx, c.oldRevision, v3.WithCompactPhysical())) })
	c.once("defragment", func() { must(maintenance.Defragment(c.ctx, &pb.DefragmentRequest{})) })
	c.awaitIdle()
}

func (c *cluster) saveSnapshot(to io.Writer) {
	snapshot := must(c.client(0).SnapshotWithVersion(c.ctx)).Snapshot
	defer snapshot.Close()
	must(io.Copy(to, snapshot))
}
