//! The table of all gRPC methods. It says which service implements a method, and whether a learner
//! may answer it.

/// The service that implements a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    Kv,
    Watch,
    Lease,
    Cluster,
    Maintenance,
    AuthStatus,
    Health,
    Lock,
    Election,
    Reflection,
    /// A method of etcd that is not implemented yet.
    Unimplemented,
}

/// Which side may send more than one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    Unary,
    ServerStream,
    BidiStream,
}

impl CallKind {
    /// The name in the labels of the metrics.
    pub(super) fn name(self) -> &'static str {
        match self {
            CallKind::Unary => "unary",
            CallKind::ServerStream => "server_stream",
            CallKind::BidiStream => "bidi_stream",
        }
    }
}

/// Whether a learner may answer a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LearnerAccess {
    Allowed,
    Refused,
    /// A learner answers only serializable reads.
    ByRequest,
}

/// A gRPC method.
#[derive(Debug)]
pub(super) struct Method {
    /// Its HTTP path: `/package.Service/Method`.
    pub(super) path: &'static str,
    pub(super) service: Service,
    pub(super) kind: CallKind,
    pub(super) learner_access: LearnerAccess,
}

impl Method {
    /// The names of the service and the method.
    pub(super) fn service_and_method(&self) -> (&'static str, &'static str) {
        self.path.trim_start_matches('/').split_once('/').unwrap_or_default()
    }
}

/// The method with this path, and its position in [`ALL`].
pub(super) fn find(path: &str) -> Option<(usize, &'static Method)> {
    let at = ALL.binary_search_by(|it| it.path.cmp(path)).ok()?;
    Some((at, &ALL[at]))
}

/// Whether any method belongs to a service of this name.
pub(super) fn has_service(name: &str) -> bool {
    ALL.iter().any(|it| it.service_and_method().0 == name)
}

const fn method(
    path: &'static str,
    service: Service,
    kind: CallKind,
    learner_access: LearnerAccess,
) -> Method {
    Method { path, service, kind, learner_access }
}

const fn unary(path: &'static str, service: Service) -> Method {
    method(path, service, CallKind::Unary, LearnerAccess::Refused)
}

// The methods that `unary.rs` handles without tonic.
pub(super) const PUT: &str = "/etcdserverpb.KV/Put";
pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";

/// All methods, sorted by path.
pub(super) const ALL: &[Method] = &[
    unary("/etcdserverpb.Auth/AuthDisable", Service::Unimplemented),
    unary("/etcdserverpb.Auth/AuthEnable", Service::Unimplemented),
    unary("/etcdserverpb.Auth/AuthStatus", Service::AuthStatus),
    unary("/etcdserverpb.Auth/Authenticate", Service::Unimplemented),
    unary("/etcdserverpb.Auth/RoleAdd", Service::Unimplemented),
    unary("/etcdserverpb.Auth/RoleDelete", Service::Unimplemented),
    unary("/etcdserverpb.Auth/RoleGet", Service::Unimplemented),
    unary("/etcdserverpb.Auth/RoleGrantPermission", Service::Unimplemented),
    unary("/etcdserverpb.Auth/RoleList", Service::Unimplemented),
    unary("/etcdserverpb.Auth/RoleRevokePermission", Service::Unimplemented),
    unary("/etcdserverpb.Auth/UserAdd", Service::Unimplemented),
    unary("/etcdserverpb.Auth/UserChangePassword", Service::Unimplemented),
    unary("/etcdserverpb.Auth/UserDelete", Service::Unimplemented),
    unary("/etcdserverpb.Auth/UserGet", Service::Unimplemented),
    unary("/etcdserverpb.Auth/UserGrantRole", Service::Unimplemented),
    unary("/etcdserverpb.Auth/UserList", Service::Unimplemented),
    unary("/etcdserverpb.Auth/UserRevokeRole", Service::Unimplemented),
    unary("/etcdserverpb.Cluster/MemberAdd", Service::Cluster),
    unary("/etcdserverpb.Cluster/MemberList", Service::Cluster),
    unary("/etcdserverpb.Cluster/MemberPromote", Service::Cluster),
    unary("/etcdserverpb.Cluster/MemberRemove", Service::Cluster),
    unary("/etcdserverpb.Cluster/MemberUpdate", Service::Cluster),
    unary("/etcdserverpb.KV/Compact", Service::Kv),
    unary("/etcdserverpb.KV/DeleteRange", Service::Kv),
    unary(PUT, Service::Kv),
    method(RANGE, Service::Kv, CallKind::Unary, LearnerAccess::ByRequest),
    method(
        "/etcdserverpb.KV/RangeStream",
        Service::Kv,
        CallKind::ServerStream,
        LearnerAccess::Refused,
    ),
    unary("/etcdserverpb.KV/Txn", Service::Kv),
    unary("/etcdserverpb.Lease/LeaseGrant", Service::Lease),
    method(
        "/etcdserverpb.Lease/LeaseKeepAlive",
        Service::Lease,
        CallKind::BidiStream,
        LearnerAccess::Refused,
    ),
    unary("/etcdserverpb.Lease/LeaseLeases", Service::Lease),
    unary("/etcdserverpb.Lease/LeaseRevoke", Service::Lease),
    unary("/etcdserverpb.Lease/LeaseTimeToLive", Service::Lease),
    unary("/etcdserverpb.Maintenance/Alarm", Service::Maintenance),
    unary("/etcdserverpb.Maintenance/Defragment", Service::Maintenance),
    unary("/etcdserverpb.Maintenance/Downgrade", Service::Unimplemented),
    unary("/etcdserverpb.Maintenance/Hash", Service::Maintenance),
    unary("/etcdserverpb.Maintenance/HashKV", Service::Maintenance),
    unary("/etcdserverpb.Maintenance/MoveLeader", Service::Maintenance),
    method(
        "/etcdserverpb.Maintenance/Snapshot",
        Service::Maintenance,
        CallKind::ServerStream,
        LearnerAccess::Allowed,
    ),
    method(
        "/etcdserverpb.Maintenance/Status",
        Service::Maintenance,
        CallKind::Unary,
        LearnerAccess::Allowed,
    ),
    method(
        "/etcdserverpb.Watch/Watch",
        Service::Watch,
        CallKind::BidiStream,
        LearnerAccess::Refused,
    ),
    unary("/grpc.health.v1.Health/Check", Service::Health),
    method(
        "/grpc.health.v1.Health/Watch",
        Service::Health,
        CallKind::ServerStream,
        LearnerAccess::Refused,
    ),
    method(
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        Service::Reflection,
        CallKind::BidiStream,
        LearnerAccess::Allowed,
    ),
    method(
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        Service::Reflection,
        CallKind::BidiStream,
        LearnerAccess::Allowed,
    ),
    unary("/v3electionpb.Election/Campaign", Service::Election),
    unary("/v3electionpb.Election/Leader", Service::Election),
    method(
        "/v3electionpb.Election/Observe",
        Service::Election,
        CallKind::ServerStream,
        LearnerAccess::Refused,
    ),
    unary("/v3electionpb.Election/Proclaim", Service::Election),
    unary("/v3electionpb.Election/Resign", Service::Election),
    unary("/v3lockpb.Lock/Lock", Service::Lock),
    unary("/v3lockpb.Lock/Unlock", Service::Lock),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_is_found_by_its_path() {
        assert!(ALL.is_sorted_by(|a, b| a.path < b.path));
        for (at, method) in ALL.iter().enumerate() {
            assert_eq!(find(method.path).unwrap().0, at);
            assert!(has_service(method.service_and_method().0));
        }
        assert!(find("/etcdserverpb.KV/Nothing").is_none() && !has_service("etcdserverpb.K"));
    }
}
