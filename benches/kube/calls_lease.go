// The lease calls of the part `calls`, on a lease that has all keys.

package main

import v3 "go.etcd.io/etcd/client/v3"

const leaseSeconds = 3600

func (c *calls) measureLeases() {
	client := c.client(0)
	lease := must(client.Grant(c.ctx, leaseSeconds)).ID
	c.fill(c.keys, v3.WithLease(lease))
	c.awaitIdle()
	c.repeat("lease: grant and revoke", func() { must(client.Revoke(c.ctx, must(client.Grant(c.ctx, leaseSeconds)).ID)) })
	c.repeat("lease: keep alive", func() { must(client.KeepAliveOnce(c.ctx, lease)) })
	c.repeat("lease: list", func() { must(client.Leases(c.ctx)) })
	c.repeat("lease: put", func() { must(client.Put(c.ctx, key(0), "x", v3.WithLease(lease))) })
	c.repeat("lease: time to live", func() { must(client.TimeToLive(c.ctx, lease)) })
	c.repeat("lease: time to live with keys", func() {
		checkCount("keys", len(must(client.TimeToLive(c.ctx, lease, v3.WithAttachedKeys())).Keys), c.keys)
	})
	c.once("lease: revoke with all keys", func() { must(client.Revoke(c.ctx, lease)) })
}
