//! The table of all gRPC methods. It says which service implements a method, who may call it, and
//! whether a learner may answer it.

use crate::api::auth::Access;

/// The service that implements a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum Service {
    Kv,
    Watch,
    Lease,
    Cluster,
    Maintenance,
    Auth,
    Health,
    Lock,
    Election,
    Reflection,
    Move,
    Usage,
}

/// Which side may send more than one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum CallKind {
    Unary,
    ServerStream,
    BidiStream,
}

impl CallKind {
    /// The name in the labels of the metrics.
    pub(in crate::api) fn name(self) -> &'static str {
        match self {
            CallKind::Unary => "unary",
            CallKind::ServerStream => "server_stream",
            CallKind::BidiStream => "bidi_stream",
        }
    }
}

/// Whether a learner may answer a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum LearnerAccess {
    Allowed,
    Refused,
    /// A learner answers only serializable reads.
    ByRequest,
}

/// A gRPC method.
#[derive(Debug)]
pub(in crate::api) struct Method {
    /// Its HTTP path: `/package.Service/Method`.
    pub(in crate::api) path: &'static str,
    pub(in crate::api) service: Service,
    pub(in crate::api) kind: CallKind,
    pub(in crate::api) learner_access: LearnerAccess,
    /// Only root, unless the table says otherwise.
    pub(in crate::api) access: Access,
    /// Whether a call takes long on a healthy member, because it waits for another client, reads
    /// the whole store or hashes a password. etcd's alert for slow calls would fire for it.
    pub(in crate::api) is_slow_by_design: bool,
    /// Whether a member whose disk is stalled takes a call, so that it can be observed.
    pub(in crate::api) is_served_when_stalled: bool,
}

impl Method {
    const fn access(self, access: Access) -> Method {
        Method { access, ..self }
    }

    const fn slow_by_design(self) -> Method {
        Method { is_slow_by_design: true, ..self }
    }

    const fn served_when_stalled(self) -> Method {
        Method { is_served_when_stalled: true, ..self }
    }

    /// The names of the service and the method.
    pub(in crate::api) fn service_and_method(&self) -> (&'static str, &'static str) {
        self.path.trim_start_matches('/').split_once('/').unwrap_or_default()
    }
}

/// The method with this path, and its position in [`ALL`].
pub(in crate::api) fn find(path: &str) -> Option<(usize, &'static Method)> {
    let at = ALL.binary_search_by(|method| method.path.cmp(path)).ok()?;
    Some((at, &ALL[at]))
}

/// Whether any method belongs to a service of this name.
pub(in crate::api) fn has_service(name: &str) -> bool {
    ALL.iter().map(Method::service_and_method).any(|(service, _)| service == name)
}

const fn method(
    path: &'static str,
    service: Service,
    kind: CallKind,
    learner_access: LearnerAccess,
) -> Method {
    Method {
        path,
        service,
        kind,
        learner_access,
        access: Access::Root,
        is_slow_by_design: false,
        is_served_when_stalled: false,
    }
}

const fn unary(path: &'static str, service: Service) -> Method {
    method(path, service, CallKind::Unary, LearnerAccess::Refused)
}

// The methods that `unary.rs` handles without tonic.
pub(in crate::api) const PUT: &str = "/etcdserverpb.KV/Put";
pub(in crate::api) const RANGE: &str = "/etcdserverpb.KV/Range";

// The methods whose services decide about calls that the dispatcher would refuse.
pub(in crate::api) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(in crate::api) const WATCH: &str = "/etcdserverpb.Watch/Watch";
// The methods that matter to a standby.
pub(in crate::api) const MOVE: &str = "/quoratepb.Move/Request";
pub(in crate::api) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

/// All methods, sorted by path.
pub(in crate::api) const ALL: &[Method] = &[
    unary("/etcdserverpb.Auth/AuthDisable", Service::Auth),
    unary("/etcdserverpb.Auth/AuthEnable", Service::Auth),
    unary("/etcdserverpb.Auth/AuthStatus", Service::Auth).access(Access::OptionalLogin),
    unary("/etcdserverpb.Auth/Authenticate", Service::Auth).access(Access::Public).slow_by_design(),
    unary("/etcdserverpb.Auth/RoleAdd", Service::Auth),
    unary("/etcdserverpb.Auth/RoleDelete", Service::Auth),
    unary("/etcdserverpb.Auth/RoleGet", Service::Auth).access(Access::Users),
    unary("/etcdserverpb.Auth/RoleGrantPermission", Service::Auth),
    unary("/etcdserverpb.Auth/RoleList", Service::Auth),
    unary("/etcdserverpb.Auth/RoleRevokePermission", Service::Auth),
    unary("/etcdserverpb.Auth/UserAdd", Service::Auth).slow_by_design(),
    unary("/etcdserverpb.Auth/UserChangePassword", Service::Auth).slow_by_design(),
    unary("/etcdserverpb.Auth/UserDelete", Service::Auth),
    unary("/etcdserverpb.Auth/UserGet", Service::Auth).access(Access::Users),
    unary("/etcdserverpb.Auth/UserGrantRole", Service::Auth),
    unary("/etcdserverpb.Auth/UserList", Service::Auth),
    unary("/etcdserverpb.Auth/UserRevokeRole", Service::Auth),
    unary("/etcdserverpb.Cluster/MemberAdd", Service::Cluster).access(Access::Membership),
    unary("/etcdserverpb.Cluster/MemberList", Service::Cluster)
        .access(Access::Users)
        .served_when_stalled(),
    unary("/etcdserverpb.Cluster/MemberPromote", Service::Cluster).access(Access::Membership),
    unary("/etcdserverpb.Cluster/MemberRemove", Service::Cluster).access(Access::Membership),
    unary("/etcdserverpb.Cluster/MemberUpdate", Service::Cluster).access(Access::Membership),
    unary("/etcdserverpb.KV/Compact", Service::Kv),
    unary("/etcdserverpb.KV/DeleteRange", Service::Kv).access(Access::Keys),
    unary(PUT, Service::Kv).access(Access::Keys),
    method(RANGE, Service::Kv, CallKind::Unary, LearnerAccess::ByRequest).access(Access::Keys),
    method(
        "/etcdserverpb.KV/RangeStream",
        Service::Kv,
        CallKind::ServerStream,
        LearnerAccess::Refused,
    )
    .access(Access::Keys),
    unary(TXN, Service::Kv).access(Access::Keys),
    unary("/etcdserverpb.Lease/LeaseGrant", Service::Lease).access(Access::Users),
    method(
        "/etcdserverpb.Lease/LeaseKeepAlive",
        Service::Lease,
        CallKind::BidiStream,
        LearnerAccess::Refused,
    )
    .access(Access::Users),
    unary("/etcdserverpb.Lease/LeaseLeases", Service::Lease).access(Access::Users),
    unary("/etcdserverpb.Lease/LeaseRevoke", Service::Lease).access(Access::Users),
    unary("/etcdserverpb.Lease/LeaseTimeToLive", Service::Lease).access(Access::Users),
    unary("/etcdserverpb.Maintenance/Alarm", Service::Maintenance)
        .access(Access::Users)
        .served_when_stalled(),
    unary("/etcdserverpb.Maintenance/Defragment", Service::Maintenance),
    unary("/etcdserverpb.Maintenance/Downgrade", Service::Maintenance),
    unary("/etcdserverpb.Maintenance/Hash", Service::Maintenance).slow_by_design(),
    unary("/etcdserverpb.Maintenance/HashKV", Service::Maintenance).slow_by_design(),
    unary("/etcdserverpb.Maintenance/MoveLeader", Service::Maintenance).served_when_stalled(),
    method(SNAPSHOT, Service::Maintenance, CallKind::ServerStream, LearnerAccess::Allowed),
    method(
        "/etcdserverpb.Maintenance/Status",
        Service::Maintenance,
        CallKind::Unary,
        LearnerAccess::Allowed,
    )
    .access(Access::Users)
    .served_when_stalled(),
    method(WATCH, Service::Watch, CallKind::BidiStream, LearnerAccess::Refused)
        .access(Access::Keys),
    unary("/grpc.health.v1.Health/Check", Service::Health)
        .access(Access::Public)
        .served_when_stalled(),
    method(
        "/grpc.health.v1.Health/Watch",
        Service::Health,
        CallKind::ServerStream,
        LearnerAccess::Refused,
    )
    .access(Access::Public)
    .served_when_stalled(),
    method(
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        Service::Reflection,
        CallKind::BidiStream,
        LearnerAccess::Allowed,
    )
    .access(Access::Public),
    method(
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        Service::Reflection,
        CallKind::BidiStream,
        LearnerAccess::Allowed,
    )
    .access(Access::Public),
    unary(MOVE, Service::Move).access(Access::Membership).slow_by_design(),
    method("/quoratepb.Usage/Clients", Service::Usage, CallKind::Unary, LearnerAccess::Allowed),
    method("/quoratepb.Usage/Keys", Service::Usage, CallKind::Unary, LearnerAccess::Allowed)
        .slow_by_design(),
    unary("/v3electionpb.Election/Campaign", Service::Election)
        .access(Access::Keys)
        .slow_by_design(),
    unary("/v3electionpb.Election/Leader", Service::Election).access(Access::Keys),
    method(
        "/v3electionpb.Election/Observe",
        Service::Election,
        CallKind::ServerStream,
        LearnerAccess::Refused,
    )
    .access(Access::Keys),
    unary("/v3electionpb.Election/Proclaim", Service::Election).access(Access::Keys),
    unary("/v3electionpb.Election/Resign", Service::Election).access(Access::Keys),
    unary("/v3lockpb.Lock/Lock", Service::Lock).access(Access::Keys).slow_by_design(),
    unary("/v3lockpb.Lock/Unlock", Service::Lock).access(Access::Keys),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_is_found_by_its_path() {
        assert!(ALL.is_sorted_by(|earlier, later| earlier.path < later.path));
        for (at, method) in ALL.iter().enumerate() {
            let (found_at, _) = find(method.path).unwrap();
            assert_eq!(found_at, at);
            let (service, _) = method.service_and_method();
            assert!(has_service(service));
        }
        assert!(find("/etcdserverpb.KV/Nothing").is_none() && !has_service("etcdserverpb.K"));
    }
}
