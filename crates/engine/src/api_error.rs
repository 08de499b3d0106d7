//! The errors that etcd's API answers with: each has etcd's text and its gRPC status code.
//!
//! Clients compare the text to tell the errors apart, so it is the same to the letter as in etcd's
//! `api/v3rpc/rpctypes`. Nothing here may do I/O, read a clock or draw random numbers: these errors
//! are also results of applying a log entry, and that must give the same result on every member.

/// The gRPC status code of an [`ApiError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrpcCode {
    /// A field of the request is invalid.
    InvalidArgument,
    /// Something that the request names does not exist.
    NotFound,
    /// The request is valid, but the cluster's present state does not allow it.
    FailedPrecondition,
    /// A quota or a limit is reached.
    ResourceExhausted,
    /// The revision is compacted, or later than the current one.
    OutOfRange,
    /// The member cannot serve the request now; a retry, perhaps at another member, may succeed.
    Unavailable,
    /// The client cancelled the request, or the member lost its leader while a watch was open.
    Cancelled,
    /// This version does not implement the call.
    Unimplemented,
    /// The member itself failed.
    Internal,
    /// The stored data is damaged.
    DataLoss,
    /// The client may not do this.
    PermissionDenied,
    /// The client's credentials are missing or have expired.
    Unauthenticated,
    /// The request's deadline has passed.
    DeadlineExceeded,
    /// Any other error.
    Unknown,
}

macro_rules! api_errors {
    ($($(#[$doc:meta])* $name:ident = $code:ident, $text:literal;)*) => {
        /// Why a request failed.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
        pub enum ApiError {
            $($(#[$doc])* #[error($text)] $name,)*
        }

        impl ApiError {
            /// Every error, in the order of declaration. Members send each other an error as its
            /// position in this list.
            pub const ALL: &[ApiError] = &[$(ApiError::$name,)*];

            /// The gRPC status code that the error is sent with.
            pub fn code(self) -> GrpcCode {
                match self { $(ApiError::$name => GrpcCode::$code,)* }
            }
        }
    };
}

api_errors! {
    /// The key is empty.
    EmptyKey = InvalidArgument, "etcdserver: key is not provided";
    /// A transaction contains an empty operation, or a put that is to keep the key's value or lease
    /// names a key that does not exist.
    KeyNotFound = InvalidArgument, "etcdserver: key not found";
    /// A put asks to keep the key's value (`ignore_value`) and contains a value.
    ValueProvided = InvalidArgument, "etcdserver: value is provided";
    /// A put asks to keep the key's lease (`ignore_lease`) and names a lease.
    LeaseProvided = InvalidArgument, "etcdserver: lease is provided";
    /// A transaction has more operations than `--max-txn-ops`.
    TooManyOps = InvalidArgument, "etcdserver: too many operations in txn request";
    /// A transaction writes the same key twice.
    DuplicateKey = InvalidArgument, "etcdserver: duplicate key given in txn request";
    /// The request's metadata names an API version that does not exist.
    InvalidClientApiVersion = InvalidArgument, "etcdserver: invalid client api version";
    /// The requested sort order or sort target does not exist.
    InvalidSortOption = InvalidArgument, "etcdserver: invalid sort option";
    /// The revision is compacted.
    Compacted = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    /// The revision is later than the current one.
    FutureRevision = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    /// The data has reached its quota (`--quota-backend-bytes`).
    NoSpace = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    /// There is no lease with this ID.
    LeaseNotFound = NotFound, "etcdserver: requested lease not found";
    /// There is a lease with this ID already.
    LeaseExists = FailedPrecondition, "etcdserver: lease already exists";
    /// The requested TTL is longer than 9,000,000,000 s.
    LeaseTtlTooLarge = OutOfRange, "etcdserver: too large lease TTL";
    /// The watch was cancelled because the member has no leader.
    WatchCanceled = Cancelled, "etcdserver: watch canceled";
    /// No unused member ID could be derived from the peer URLs and the time.
    MemberExists = FailedPrecondition, "etcdserver: member ID already exist";
    /// Another member has this peer URL.
    PeerUrlExists = FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// After the change, the started voters would be fewer than a quorum.
    MemberNotEnoughStarted = FailedPrecondition, "etcdserver: re-configuration failed due to not enough started members";
    /// A peer URL is invalid.
    MemberBadUrls = InvalidArgument, "etcdserver: given member URLs are invalid";
    /// The member list has no member with this ID.
    MemberNotFound = NotFound, "etcdserver: member not found";
    /// The member to promote is a voter already.
    MemberNotLearner = FailedPrecondition, "etcdserver: can only promote a learner member";
    /// The learner to promote does not have enough of the leader's log yet.
    LearnerNotReady = FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    /// The cluster has a learner already; etcd allows one at a time.
    TooManyLearners = FailedPrecondition, "etcdserver: too many learner members in cluster";
    /// The peer belongs to another cluster.
    ClusterIdMismatch = FailedPrecondition, "etcdserver: cluster ID mismatch";
    /// The request is larger than `--max-request-bytes`, or than the longest entry that the log
    /// accepts.
    RequestTooLarge = InvalidArgument, "etcdserver: request is too large";
    /// The member has too many requests in progress, or has applied too little of what is
    /// committed.
    TooManyRequests = ResourceExhausted, "etcdserver: too many requests";
    /// The response alone needs more memory than all responses may take.
    ResponseTooLarge = ResourceExhausted, "etcdserver: the response needs more memory than QUORATE_MEMORY_LIMIT allows; ask for fewer keys at a time, or give the member more memory";
    /// Other responses have held the memory for too long.
    TooManyLargeResponses = ResourceExhausted, "etcdserver: other large responses use all memory that QUORATE_MEMORY_LIMIT allows; try again, or give the member more memory";
    /// The gateway learns the size of a response only after the request has had its effect.
    JsonTooLarge = ResourceExhausted, "etcdserver: the request was carried out, but its response as JSON needs more memory than QUORATE_MEMORY_LIMIT allows; do not repeat a write, and read fewer keys at a time";
    /// The reads of a transaction have turned out larger than was estimated before it was committed.
    WriteResponseTooLarge = ResourceExhausted, "etcdserver: the transaction was carried out, but its response needs more memory than QUORATE_MEMORY_LIMIT allows; do not repeat it, and read fewer keys at a time";
    /// The puts of a transaction would copy more stored values than a member may hold at a time.
    KeptValuesTooLarge = ResourceExhausted, "etcdserver: the values that this transaction keeps with ignore_value need more memory than QUORATE_MEMORY_LIMIT allows; put fewer keys at a time, or give the members more memory";
    /// A watch response cannot be completed. Its code makes clients resume the watch.
    CompactedWhileSending = Unavailable, "etcdserver: the revision of a watch response was compacted while it was sent";
    /// The response does not fit into one message of gRPC.
    MessageTooLarge = ResourceExhausted, "etcdserver: the response exceeds gRPC's limit of 4 GiB; ask for fewer keys at a time";
    /// A client wants to log in while authentication is disabled.
    AuthNotEnabled = FailedPrecondition, "etcdserver: authentication is not enabled";
    /// The authentication token is invalid.
    InvalidAuthToken = Unauthenticated, "etcdserver: invalid auth token";
    /// The member knows of no leader.
    NoLeader = Unavailable, "etcdserver: no leader";
    /// This member is not the leader.
    NotLeader = FailedPrecondition, "etcdserver: not leader";
    /// The leader changed while the request was in progress. It may still have been applied.
    LeaderChanged = Unavailable, "etcdserver: leader changed";
    /// Not all members of the cluster support the call yet.
    NotCapable = FailedPrecondition, "etcdserver: not capable";
    /// The member is stopping.
    Stopped = Unavailable, "etcdserver: server stopped";
    /// The request was not committed and applied in time.
    Timeout = Unavailable, "etcdserver: request timed out";
    /// The request was not committed in time, and the leader was lost meanwhile.
    TimeoutLeaderFail = Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    /// The request was not committed in time, and the connection to the leader, or the leader's to
    /// a quorum, was lost meanwhile.
    TimeoutConnectionLost = Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    /// The member did not apply the entries up to the read index in time.
    TimeoutWaitAppliedIndex = Unavailable, "etcdserver: request timed out, waiting for the applied index took too long";
    /// Too few voters respond for a safe change of the members.
    Unhealthy = Unavailable, "etcdserver: unhealthy cluster";
    /// An alarm says that the data of a member is corrupt.
    Corrupt = DataLoss, "etcdserver: corrupt cluster";
    /// The member that is to become leader is not a voter.
    BadLeaderTransferee = FailedPrecondition, "etcdserver: bad leader transferee";
    /// A learner does not serve this call.
    NotSupportedForLearner = FailedPrecondition, "etcdserver: rpc not supported for learner";
    /// The chosen member did not become leader in time.
    LeaderTransferTimeout = Unavailable, "etcdserver: request timed out, leader transfer took too long";
    /// This version of Quorate does not implement the call.
    NotImplemented = Unimplemented, "quorate does not serve this call yet";
    /// The replica answered with a response to another kind of request, which is a bug.
    UnexpectedResponse = Internal, "etcdserver: the answer is not of this request";
    /// The log or the checkpoint cannot be read or written. The member stops and reports the
    /// reason.
    StorageFailed = Internal, "etcdserver: storage failed";
    /// Authentication cannot be enabled before the user root is added.
    RootUserMissing = FailedPrecondition, "etcdserver: root user does not exist";
    /// Authentication cannot be enabled before the user root has the role root.
    RootRoleMissing = FailedPrecondition, "etcdserver: root user does not have root role";
    /// There is a user with this name already.
    UserExists = FailedPrecondition, "etcdserver: user name already exists";
    /// The call has no credentials, or a new user has no name.
    UserEmpty = InvalidArgument, "etcdserver: user name is empty";
    /// There is no user with this name.
    UserNotFound = FailedPrecondition, "etcdserver: user name not found";
    /// There is a role with this name already.
    RoleExists = FailedPrecondition, "etcdserver: role name already exists";
    /// There is no role with this name.
    RoleNotFound = FailedPrecondition, "etcdserver: role name not found";
    /// A new role has no name.
    RoleEmpty = InvalidArgument, "etcdserver: role name is empty";
    /// The user is unknown, or the password is wrong.
    AuthFailed = InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    /// A request to grant a permission contains none.
    PermissionNotGiven = InvalidArgument, "etcdserver: permission not given";
    /// The user's roles do not allow the request.
    PermissionDenied = PermissionDenied, "etcdserver: permission denied";
    /// The user does not have the role that is to be revoked.
    RoleNotGranted = FailedPrecondition, "etcdserver: role is not granted to the user";
    /// The role has no permission with exactly this range.
    PermissionNotGranted = FailedPrecondition, "etcdserver: permission is not granted to the role";
    /// The change would remove root, or the range of a permission is empty.
    InvalidAuthChange = InvalidArgument, "etcdserver: invalid auth management";
    /// A user or role has changed since the JWT was issued. The client has to log in again.
    AuthOldRevision = InvalidArgument, "etcdserver: revision of auth store is old";
    /// The user can only be identified by a certificate.
    NoPasswordUser = Unknown, "auth: authentication failed, password was given for no password user";
    /// This member cannot issue tokens, because `--auth-token` has no `priv-key`.
    VerifyOnlyKey = Unknown, "auth: token signing attempted with verify-only key";
    /// A new password is too long for bcrypt.
    PasswordTooLong = Unknown, "bcrypt: password length exceeds 72 bytes";
    /// The target of a downgrade is not a version.
    WrongDowngradeFormat = InvalidArgument, "etcdserver: wrong downgrade target version format";
    /// The target of a downgrade is not the previous minor version.
    InvalidDowngradeTarget = InvalidArgument, "etcdserver: invalid downgrade target version";
    /// A downgrade is enabled already.
    DowngradeInProgress = FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    /// The action of a downgrade request does not exist.
    UnknownMethod = Unknown, "etcdserver: unknown method";
    /// Ends a watch stream after authentication was enabled, or its user got a new password.
    NewLoginRequired = Unavailable, "quorate: the stream has no valid credentials any more; log in and open it again";
    /// A request has only the hash of a password.
    HashedPassword = InvalidArgument, "quorate: hashedPassword is not accepted; send the password itself";
    /// The name of a new user or role is too long.
    AuthNameTooLong = InvalidArgument, "quorate: the name is longer than 1024 bytes; choose a shorter one";
    /// The users and roles have reached their size limit.
    AuthStoreFull = ResourceExhausted, "quorate: users and roles would take more than 16 MiB; delete some first";
    /// No token or salt could be drawn.
    NoRandomness = Internal, "quorate: the operating system provided no random numbers";
    /// A member does not know the data format that the request needs.
    FormerRelease = FailedPrecondition, "quorate: a member runs a release without this feature; upgrade all members first";
    /// It is unknown whether all members know the data format that the request needs.
    FormatUnconfirmed = FailedPrecondition, "quorate: the first use of this feature needs all members, and one does not answer; start or remove it";
    /// Only the source changes a standby.
    Standby = FailedPrecondition, "quorate: this cluster is a standby; use its source, or run `quorate promote`";
    /// The keys of a standby are incomplete.
    StandbyCopying = Unavailable, "quorate: this standby has no whole copy of its source yet; see `quorate status`";
    /// A standby serves nobody whom its source would refuse.
    StandbyNeedsCertificate = PermissionDenied, "quorate: the source of this standby requires a client certificate, and none was verified here; see `quorate status`";
    /// An etcd may have taken the cluster's place.
    HandedOver = Unavailable, "quorate: this cluster was handed over to etcd; use that etcd's endpoints";
    /// A step of a move was decided in another term, phase or revision.
    OutdatedMove = FailedPrecondition, "quorate: the leader or the phase of the standby has changed meanwhile";
    /// The member refused the request before it had any effect. The text has to begin with
    /// [`quorate_io::proto::DISK_STALLED`], because the member's status has it too.
    DiskStalled = Unavailable, "the disk has stalled, and this member serves no clients until it has caught up; use another member";
    /// A snapshot or a large response has kept too many compacted records on disk.
    ReadTooSlow = Unavailable, "quorate: the response was read so slowly that it kept too much compacted history on disk; read it faster, or while less is written";
}
