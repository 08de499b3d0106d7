//! The paths of the JSON gateway, and the gRPC method of each.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MethodDescriptor};
use quorate_io::proto::FILE_DESCRIPTOR_SET;

/// The path after `/v3/`, the service and the method.
const ROUTES: &[(&str, &str, &str)] = &[
    ("auth/authenticate", "etcdserverpb.Auth", "Authenticate"),
    ("auth/disable", "etcdserverpb.Auth", "AuthDisable"),
    ("auth/enable", "etcdserverpb.Auth", "AuthEnable"),
    ("auth/role/add", "etcdserverpb.Auth", "RoleAdd"),
    ("auth/role/delete", "etcdserverpb.Auth", "RoleDelete"),
    ("auth/role/get", "etcdserverpb.Auth", "RoleGet"),
    ("auth/role/grant", "etcdserverpb.Auth", "RoleGrantPermission"),
    ("auth/role/list", "etcdserverpb.Auth", "RoleList"),
    ("auth/role/revoke", "etcdserverpb.Auth", "RoleRevokePermission"),
    ("auth/status", "etcdserverpb.Auth", "AuthStatus"),
    ("auth/user/add", "etcdserverpb.Auth", "UserAdd"),
    ("auth/user/changepw", "etcdserverpb.Auth", "UserChangePassword"),
    ("auth/user/delete", "etcdserverpb.Auth", "UserDelete"),
    ("auth/user/get", "etcdserverpb.Auth", "UserGet"),
    ("auth/user/grant", "etcdserverpb.Auth", "UserGrantRole"),
    ("auth/user/list", "etcdserverpb.Auth", "UserList"),
    ("auth/user/revoke", "etcdserverpb.Auth", "UserRevokeRole"),
    ("cluster/member/add", "etcdserverpb.Cluster", "MemberAdd"),
    ("cluster/member/list", "etcdserverpb.Cluster", "MemberList"),
    ("cluster/member/promote", "etcdserverpb.Cluster", "MemberPromote"),
    ("cluster/member/remove", "etcdserverpb.Cluster", "MemberRemove"),
    ("cluster/member/update", "etcdserverpb.Cluster", "MemberUpdate"),
    ("election/campaign", "v3electionpb.Election", "Campaign"),
    ("election/leader", "v3electionpb.Election", "Leader"),
    ("election/observe", "v3electionpb.Election", "Observe"),
    ("election/proclaim", "v3electionpb.Election", "Proclaim"),
    ("election/resign", "v3electionpb.Election", "Resign"),
    ("kv/compaction", "etcdserverpb.KV", "Compact"),
    ("kv/deleterange", "etcdserverpb.KV", "DeleteRange"),
    ("kv/lease/leases", "etcdserverpb.Lease", "LeaseLeases"),
    ("kv/lease/revoke", "etcdserverpb.Lease", "LeaseRevoke"),
    ("kv/lease/timetolive", "etcdserverpb.Lease", "LeaseTimeToLive"),
    ("kv/put", "etcdserverpb.KV", "Put"),
    ("kv/range", "etcdserverpb.KV", "Range"),
    ("kv/txn", "etcdserverpb.KV", "Txn"),
    ("lease/grant", "etcdserverpb.Lease", "LeaseGrant"),
    ("lease/keepalive", "etcdserverpb.Lease", "LeaseKeepAlive"),
    ("lease/leases", "etcdserverpb.Lease", "LeaseLeases"),
    ("lease/revoke", "etcdserverpb.Lease", "LeaseRevoke"),
    ("lease/timetolive", "etcdserverpb.Lease", "LeaseTimeToLive"),
    ("lock/lock", "v3lockpb.Lock", "Lock"),
    ("lock/unlock", "v3lockpb.Lock", "Unlock"),
    ("maintenance/alarm", "etcdserverpb.Maintenance", "Alarm"),
    ("maintenance/defragment", "etcdserverpb.Maintenance", "Defragment"),
    ("maintenance/downgrade", "etcdserverpb.Maintenance", "Downgrade"),
    ("maintenance/hash", "etcdserverpb.Maintenance", "Hash"),
    ("maintenance/hashkv", "etcdserverpb.Maintenance", "HashKV"),
    ("maintenance/snapshot", "etcdserverpb.Maintenance", "Snapshot"),
    ("maintenance/status", "etcdserverpb.Maintenance", "Status"),
    ("maintenance/transfer-leadership", "etcdserverpb.Maintenance", "MoveLeader"),
    ("watch", "etcdserverpb.Watch", "Watch"),
];

/// The definitions are decoded on first use, because most members never need them. The test below
/// shows that this succeeds.
static DESCRIPTORS: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(FILE_DESCRIPTOR_SET).ok());

/// Whether the gateway answers requests for this path.
pub(crate) fn is_gateway_path(path: &str) -> bool {
    strip_version(path).is_some()
}

/// The method for a path; `None` if there is none.
pub(super) fn find(path: &str) -> Option<MethodDescriptor> {
    let path = strip_version(path)?;
    let (_, service, method) = ROUTES.iter().find(|it| it.0 == path)?;
    DESCRIPTORS.as_ref()?.get_service_by_name(service)?.methods().find(|it| it.name() == *method)
}

/// etcd still accepts the prefix of its release 3.3.
fn strip_version(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::grpc::methods;

    #[test]
    fn every_defined_method_is_dispatched_and_has_a_route_if_it_has_one_in_etcd() {
        let routed: Vec<_> =
            ROUTES.iter().map(|it| find(&format!("/v3/{}", it.0)).unwrap()).collect();
        for service in DESCRIPTORS.as_ref().unwrap().services() {
            for method in service.methods() {
                let path = format!("/{}/{}", service.full_name(), method.name());
                assert!(methods::find(&path).is_some(), "{path}");
                let is_grpc_only = service.name() == "Health" || method.name() == "RangeStream";
                assert_eq!(routed.contains(&method), !is_grpc_only, "{path}");
            }
        }
    }
}
