//! The errors of calls to members. They are grouped by what the caller can do about them, and not
//! by gRPC status code.

use std::error::Error as StdError;
use std::time::Duration;

use quorate_cluster::EtcdVersion;
use tonic::Code;

/// Why a call to a member failed. If another error is the cause, it is the `source`.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The member refused the request. What to do depends on the [`Refusal`].
    #[error("{call} on {endpoint}: {why}")]
    Refused {
        /// The name of the call, such as `add learner`.
        call: &'static str,
        /// The endpoint of the member that refused.
        endpoint: String,
        /// Why the member refused.
        why: Refusal,
    },
    /// No connection could be made, so nothing was sent. Try another endpoint, or this one later.
    #[error("{call} on {endpoint}: not reachable")]
    Unreachable {
        /// The name of the call that failed.
        call: &'static str,
        /// The endpoint that could not be reached.
        endpoint: String,
        /// Why no connection could be made.
        source: Box<dyn StdError + Send + Sync>,
    },
    /// No answer came within the client's timeout: the member is frozen, cut off, or waits for a
    /// quorum. The request may have been carried out, or may still be.
    #[error("{call} on {endpoint}: no answer within {after:?}")]
    Timeout {
        /// The name of the call that failed.
        call: &'static str,
        /// The endpoint that did not answer.
        endpoint: String,
        /// How long the client has waited.
        after: Duration,
    },
    /// The connection broke before the answer came. The request may have been carried out.
    #[error("{call} on {endpoint}: the connection broke before the answer came")]
    Interrupted {
        /// The name of the call that failed.
        call: &'static str,
        /// The endpoint that was called.
        endpoint: String,
        /// The connection's error.
        source: Box<dyn StdError + Send + Sync>,
    },
    /// The member answered with an error that [`Refusal`] has no variant for.
    #[error("{call} on {endpoint}: {message} ({code:?})")]
    Other {
        /// The name of the call that failed.
        call: &'static str,
        /// The endpoint that answered.
        endpoint: String,
        /// The gRPC status code.
        code: Code,
        /// The text of the gRPC status, as the member sent it.
        message: String,
    },
    /// The answer cannot be used, for example because something other than an etcd member listens
    /// at the endpoint.
    #[error("{call} on {endpoint}: {what}")]
    BadAnswer {
        /// The name of the call that failed.
        call: &'static str,
        /// The endpoint that answered.
        endpoint: String,
        /// What is wrong with the answer.
        what: String,
    },
    /// The call was not sent, because an older member would apply it wrongly. Finish the upgrade.
    #[error("{call} on {endpoint}: not all members are known to run etcd {needed} or later")]
    OlderMember {
        /// The name of the call.
        call: &'static str,
        /// The endpoint that was to be called.
        endpoint: String,
        /// The version that all members need.
        needed: EtcdVersion,
    },
    /// None of several endpoints answered in time. If the call was to change the member list, the
    /// change was not sent, because that requires an endpoint that has just answered a linearizable
    /// read.
    #[error("{call}: none of {endpoint_count} endpoints answered for a quorum within {after:?}")]
    NoEndpoint {
        /// The name of the call that failed.
        call: &'static str,
        /// The number of endpoints that the call was given.
        endpoint_count: usize,
        /// How long the client has waited.
        after: Duration,
        /// The failure on one endpoint that says most: a refusal rather than a timeout, and a
        /// timeout rather than a connection that could not be made. `None` if no endpoint has
        /// failed in time.
        source: Option<Box<ClientError>>,
    },
}

/// Why a member refused a request. The reasons are recognised by the error texts in etcd's
/// `api/v3rpc/rpctypes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum Refusal {
    /// The member list has no member with this ID. If it was to be removed, that is done already.
    #[error("the member list holds no such member")]
    MemberNotFound,
    /// The member list already has the ID that the new member would get. etcd computes it from the
    /// peer URLs and the time in seconds, so the same URLs were added within this second. The
    /// addition has succeeded if the member list has them.
    #[error("a member with this ID is in the list already")]
    MemberExists,
    /// The peer URL belongs to a member already, which may also be the one that was to be changed.
    #[error("a member has this peer URL already")]
    PeerUrlExists,
    /// One of the given peer URLs is not a valid URL.
    #[error("a peer URL is not valid")]
    BadPeerUrls,
    /// Too few voters were connected during the last 5 s. Wait (safety 16). Before 3.5.30, 3.6.11
    /// and 3.7.0, etcd required every voter to be connected. Since then, a quorum is enough, which
    /// is computed with the new member included.
    #[error("too few voters have been connected for long enough")]
    UnhealthyCluster,
    /// There is a learner already, and etcd accepts no second one. Wait until it is promoted
    /// (safety 16).
    #[error("there is a learner already")]
    TooManyLearners,
    /// The learner's log is too far behind the leader's to promote the learner. Wait.
    #[error("the learner has not caught up yet")]
    NotInSync,
    /// The member that was to be promoted is a voter already.
    #[error("the member is a voter already")]
    NotLearner,
    /// After the change, the voters that have started would be no quorum. Wait until more have
    /// started.
    #[error("not enough voters have started")]
    NotEnoughStarted,
    /// The call has to be made on the leader, and this member is not the leader.
    #[error("this member is not the leader")]
    NotLeader,
    /// The member that was to take over leadership cannot lead, for example because it is a
    /// learner.
    #[error("the chosen member cannot lead")]
    BadTransferee,
    /// The member is a learner, and learners do not serve this call.
    #[error("a learner does not serve this call")]
    NotServedByLearner,
    /// The member knows no leader: an election is under way, or the quorum is lost.
    #[error("the member knows no leader")]
    NoLeader,
    /// The leader changed during the call. A write or change may have been carried out.
    #[error("the leader changed during the call")]
    LeaderChanged,
    /// The member stopped waiting for a quorum. A write or change may still be carried out.
    #[error("the member gave up waiting for the cluster to agree")]
    ServerTimeout,
    /// The member is shutting down. A write or change may have been carried out.
    #[error("the member is stopping")]
    Stopped,
    /// The member has too many requests under way, and did nothing.
    #[error("the member has too many requests under way")]
    TooManyRequests,
    /// Authentication is enabled, and the call had no credentials or outdated ones.
    #[error("authentication is on and the call carried no valid credentials")]
    AuthRequired,
    /// A login has failed.
    #[error("the user name or the password is wrong")]
    WrongPassword,
    /// A login is not needed.
    #[error("authentication is not enabled")]
    AuthDisabled,
    /// The user lacks the permission for this call.
    #[error("permission denied")]
    PermissionDenied,
    /// The store has reached its quota.
    #[error("the store has reached its quota")]
    NoSpace,
    /// The requested revision has been compacted.
    #[error("the revision has been compacted")]
    Compacted,
    /// The requested revision does not exist yet.
    #[error("the revision is yet to come")]
    FutureRevision,
    /// The member's own check found its store corrupt.
    #[error("the member found its store corrupt")]
    Corrupt,
    /// The member, or the version its cluster agreed on, does not support the call.
    #[error("the member does not know this call")]
    Unsupported,
}

impl ClientError {
    /// Why a member refused the call, or refused the linearizable read that is made before a
    /// change. `None` for all other errors.
    pub fn refusal(&self) -> Option<Refusal> {
        match self {
            ClientError::Refused { why, .. } => Some(*why),
            ClientError::NoEndpoint { source, .. } => source.as_ref().and_then(|it| it.refusal()),
            _ => None,
        }
    }

    /// Whether the call was refused because its credentials are missing, wrong or insufficient.
    pub fn is_unauthorized(&self) -> bool {
        matches!(
            self.refusal(),
            Some(Refusal::AuthRequired | Refusal::WrongPassword | Refusal::PermissionDenied)
        )
    }

    /// Whether a write or change that failed with this error may have been carried out, or may
    /// still be. If so, read what the cluster has before trying again.
    pub fn is_ambiguous(&self) -> bool {
        match self {
            // `BadAnswer` is among these, because an answer shows that the request has arrived.
            ClientError::Timeout { .. }
            | ClientError::Interrupted { .. }
            | ClientError::BadAnswer { .. } => true,
            ClientError::Refused { why, .. } => matches!(
                why,
                // `NoSpace` is among these, because etcd applies the write that exceeds the quota,
                // and reports it as refused all the same.
                Refusal::LeaderChanged
                    | Refusal::ServerTimeout
                    | Refusal::Stopped
                    | Refusal::NoSpace
            ),
            ClientError::Unreachable { .. }
            | ClientError::NoEndpoint { .. }
            | ClientError::OlderMember { .. } => false,
            ClientError::Other { code, message, .. } => {
                message != "raft proposal dropped"
                    && !matches!(
                        code,
                        Code::InvalidArgument
                            | Code::NotFound
                            | Code::AlreadyExists
                            | Code::PermissionDenied
                            | Code::FailedPrecondition
                            | Code::OutOfRange
                            | Code::Unimplemented
                            | Code::Unauthenticated
                            | Code::ResourceExhausted
                    )
            }
        }
    }

    /// How much this failure on one endpoint says about the cluster. If several endpoints failed,
    /// the failure with the highest value is reported.
    pub(super) fn report_priority(&self) -> u8 {
        match self {
            ClientError::Unreachable { .. } | ClientError::NoEndpoint { .. } => 0,
            ClientError::Timeout { .. } | ClientError::Interrupted { .. } => 1,
            ClientError::Other { .. }
            | ClientError::BadAnswer { .. }
            | ClientError::OlderMember { .. } => 2,
            // Every member would refuse the call for this reason, even one that is no learner.
            ClientError::Refused { .. } if self.is_unauthorized() => 4,
            ClientError::Refused { .. } => 3,
        }
    }

    /// Makes an error of a gRPC status.
    pub(super) fn from_status(
        call: &'static str,
        endpoint: &str,
        status: tonic::Status,
    ) -> ClientError {
        let endpoint = endpoint.to_owned();
        // A status that the member sent has no source. One that the client library made has the
        // connection's error as its source.
        if has_connect_error(&status) {
            return ClientError::Unreachable { call, endpoint, source: Box::new(status) };
        }
        if status.source().is_some() {
            return ClientError::Interrupted { call, endpoint, source: Box::new(status) };
        }
        match Refusal::from_message(status.code(), status.message()) {
            Some(why) => ClientError::Refused { call, endpoint, why },
            None => ClientError::Other {
                call,
                endpoint,
                code: status.code(),
                message: status.message().to_owned(),
            },
        }
    }
}

/// Whether no connection could be made, so that nothing was sent.
fn has_connect_error(status: &tonic::Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

impl Refusal {
    /// Recognises a refusal by its text, because etcd's texts are the same in all versions and its
    /// status codes are not.
    fn from_message(code: Code, message: &str) -> Option<Refusal> {
        // etcd 3.4 has this prefix in some refusals of the Maintenance service.
        let message = message.strip_prefix("auth: ").unwrap_or(message);
        let known = match message.strip_prefix("etcdserver: ").unwrap_or(message) {
            "member not found" => Refusal::MemberNotFound,
            "member ID already exist" => Refusal::MemberExists,
            "Peer URLs already exists" => Refusal::PeerUrlExists,
            "given member URLs are invalid" => Refusal::BadPeerUrls,
            "unhealthy cluster" => Refusal::UnhealthyCluster,
            "too many learner members in cluster" => Refusal::TooManyLearners,
            "can only promote a learner member which is in sync with leader" => Refusal::NotInSync,
            "can only promote a learner member" => Refusal::NotLearner,
            "re-configuration failed due to not enough started members" => {
                Refusal::NotEnoughStarted
            }
            "not leader" => Refusal::NotLeader,
            "bad leader transferee" => Refusal::BadTransferee,
            "rpc not supported for learner" => Refusal::NotServedByLearner,
            "no leader" => Refusal::NoLeader,
            "leader changed" => Refusal::LeaderChanged,
            "server stopped" => Refusal::Stopped,
            "too many requests" => Refusal::TooManyRequests,
            "user name is empty" | "invalid auth token" | "revision of auth store is old" => {
                Refusal::AuthRequired
            }
            "authentication failed, invalid user ID or password" => Refusal::WrongPassword,
            "authentication is not enabled" => Refusal::AuthDisabled,
            // The second text is for a certificate that names no user.
            "permission denied" | "user name not found" => Refusal::PermissionDenied,
            "mvcc: database space exceeded" => Refusal::NoSpace,
            "mvcc: required revision has been compacted" => Refusal::Compacted,
            "mvcc: required revision is a future revision" => Refusal::FutureRevision,
            "corrupt cluster" => Refusal::Corrupt,
            "not capable" => Refusal::Unsupported,
            // etcd appends a possible cause to some of these texts.
            text if text.starts_with("request timed out") => Refusal::ServerTimeout,
            _ => match code {
                Code::DeadlineExceeded => Refusal::ServerTimeout,
                Code::Unimplemented => Refusal::Unsupported,
                _ => return None,
            },
        };
        Some(known)
    }
}
