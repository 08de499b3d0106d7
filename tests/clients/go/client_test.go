// The calls of clientv3, and its typed errors. The tests of etcdctl, which is built on it, cover the
// calls for members, users and roles.

package clients

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/clientv3util"
	"go.etcd.io/etcd/client/v3/namespace"
)

func TestKeysKeepTheirHistoryUntilACompaction(t *testing.T) {
	kv, ctx := namespace.NewKV(connect(t), "keys/"), t.Context()
	first := must(kv.Put(ctx, "a", "1")).Header.Revision
	puts := []clientv3.Op{clientv3.OpPut("a", "2"), clientv3.OpPut("b", "3")}
	nested := clientv3.OpTxn([]clientv3.Cmp{clientv3util.KeyMissing("b")}, puts, nil)
	must(kv.Txn(ctx).If(clientv3util.KeyExists("a")).Then(nested).Commit())
	require.Equal(t, "2 3", values(kv.Get(ctx, "a", clientv3.WithFromKey())))
	require.Equal(t, "3", values(kv.Get(ctx, "", clientv3.WithLastCreate()...)))
	require.Equal(t, "1", values(kv.Get(ctx, "a", clientv3.WithRev(first))))
	require.Len(t, must(kv.Delete(ctx, "", clientv3.WithPrefix(), clientv3.WithPrevKV())).PrevKvs, 2)
	must(kv.Compact(ctx, first+1))
	for expected, actual := range map[error]error{
		rpctypes.ErrCompacted:       errorOf(kv.Get(ctx, "a", clientv3.WithRev(first))),
		rpctypes.ErrFutureRev:       errorOf(kv.Get(ctx, "a", clientv3.WithRev(first+100))),
		rpctypes.ErrKeyNotFound:     errorOf(kv.Put(ctx, "a", "", clientv3.WithIgnoreValue())),
		rpctypes.ErrLeaseNotFound:   errorOf(kv.Put(ctx, "a", "", clientv3.WithLease(1))),
		rpctypes.ErrRequestTooLarge: errorOf(kv.Put(ctx, "a", strings.Repeat("x", 1_600_000))),
		rpctypes.ErrDuplicateKey:    errorOf(kv.Txn(ctx).Then(puts[0], puts[0]).Commit()),
	} {
		require.ErrorIs(t, actual, expected)
	}
	compacted := <-connect(t).Watch(ctx, "keys/a", clientv3.WithRev(first))
	require.ErrorIs(t, compacted.Err(), rpctypes.ErrCompacted)
}

func TestLargeResponsesAreJoinedFromTheirParts(t *testing.T) {
	client, ctx, prefix := connect(t), clientv3.WithRequireLeader(t.Context()), clientv3.WithPrefix()
	watch := client.Watch(ctx, "large/", prefix, clientv3.WithCreatedNotify(), clientv3.WithFragment(),
		clientv3.WithPrevKV(), clientv3.WithFilterPut())
	require.True(t, (<-watch).Created)
	for n := range 30 {
		must(client.Put(ctx, fmt.Sprint("large/", n), strings.Repeat("x", 100_000)))
	}
	streamed := must(clientv3.GetStreamToGetResponse(must(client.GetStream(ctx, "large/", prefix))))
	require.Equal(t, 30, len(streamed.Kvs))
	revision := must(client.Delete(ctx, "large/", prefix)).Header.Revision
	require.Equal(t, 30, len((<-watch).Events))
	check(client.RequestProgress(ctx))
	progress := <-watch
	require.True(t, progress.IsProgressNotify())
	require.Equal(t, revision, progress.Header.Revision)
}

func TestOnlyALeaseThatIsKeptAliveOutlivesItsTTL(t *testing.T) {
	client, ctx := connect(t), t.Context()
	kept, dropped := must(client.Grant(ctx, 3)).ID, must(client.Grant(ctx, 4)).ID
	renewals := must(client.KeepAlive(ctx, kept))
	must(client.Put(ctx, "lease/kept", "kept", clientv3.WithLease(kept)))
	put := must(client.Put(ctx, "lease/dropped", "dropped", clientv3.WithLease(dropped)))
	<-client.Watch(ctx, "lease/dropped", clientv3.WithRev(put.Header.Revision+1))
	require.Equal(t, "kept", values(client.Get(ctx, "lease/", clientv3.WithPrefix())))
	require.ErrorIs(t, errorOf(client.KeepAliveOnce(ctx, dropped)), rpctypes.ErrLeaseNotFound)
	require.Len(t, must(client.TimeToLive(ctx, kept, clientv3.WithAttachedKeys())).Keys, 1)
	require.Contains(t, must(client.Leases(ctx)).Leases, clientv3.LeaseStatus{ID: kept})
	must(client.Revoke(ctx, kept))
	for renewal := range renewals {
		require.EqualValues(t, 3, renewal.TTL)
	}
}

func TestAClientSavesASnapshotAndFindsAllMembers(t *testing.T) {
	client, ctx := connectAs(t, os.Getenv("ETCDCTL_USER"), urls[0]), t.Context()
	file := must(io.ReadAll(must(client.SnapshotWithVersion(ctx)).Snapshot))
	end := len(file) - sha256.Size
	require.Equal(t, sha256.Sum256(file[:end]), [sha256.Size]byte(file[end:]))
	check(client.Sync(ctx))
	require.Len(t, client.Endpoints(), 3)
	require.Subset(t, client.Endpoints(), urls)
}

func TestAClientLogsInAgainWhenItsTokenIsNoLongerValid(t *testing.T) {
	if os.Getenv("ETCDCTL_USER") == "" {
		t.Skip("authentication is off")
	}
	root, ctx := connectAs(t, os.Getenv("ETCDCTL_USER"), urls[0]), t.Context()
	must(root.RoleAdd(ctx, "app"))
	must(root.RoleGrantPermission(ctx, "app", "app/", "app0", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(root.UserAdd(ctx, "alice", "password"))
	must(root.UserGrantRole(ctx, "alice", "app"))
	alice := connectAs(t, "alice:password", urls...)
	watch := alice.Watch(ctx, "app/a", clientv3.WithCreatedNotify())
	require.True(t, (<-watch).Created)
	must(root.UserChangePassword(ctx, "alice", "password"))
	must(alice.Put(ctx, "app/a", "1"))
	require.Len(t, (<-watch).Events, 1)
	require.ErrorIs(t, errorOf(alice.Get(ctx, "other")), rpctypes.ErrPermissionDenied)
	require.ErrorIs(t, errorOf(root.Authenticate(ctx, "alice", "wrong")), rpctypes.ErrAuthFailed)
}
