//! The numbers of the methods that members call on each other, and of their errors. A number is
//! never used again for another method, because members of different versions run together during
//! an upgrade.

/// Appends log entries, or is a heartbeat if it contains none. Log entries are sent on the
/// transport's ordered lane, heartbeats as separate calls.
pub(crate) const APPEND: u8 = 1;
/// Requests a vote.
pub(crate) const VOTE: u8 = 2;
/// Asks whether the member would grant its vote (pre-vote).
pub(crate) const PRE_VOTE: u8 = 3;
/// Tells a voter to take over the leadership.
pub(crate) const TRANSFER_LEADER: u8 = 4;
/// Starts to send a snapshot. The answer contains the revision of the last record that the follower
/// already has.
pub(crate) const SNAPSHOT_BEGIN: u8 = 5;
// Releases before 0.4 have used the number 6.
/// Sends a piece of the snapshot's last message. The answer to the last piece comes when the
/// snapshot is installed.
pub(crate) const SNAPSHOT_FINISH: u8 = 7;
/// Forwards an operation to the leader.
pub(crate) const PROPOSE: u8 = 8;
/// Asks the leader for the index that a linearizable read has to wait for.
pub(crate) const READ_INDEX: u8 = 9;
/// Forwards a change of the members to the leader.
pub(crate) const CHANGE_MEMBERS: u8 = 10;
/// Renews a lease at the leader.
pub(crate) const LEASE_RENEW: u8 = 11;
/// Asks the leader how much time is left of a lease.
pub(crate) const LEASE_TIME_TO_LIVE: u8 = 12;

/// Does nothing; the caller only wants to know whether the member answers.
pub(crate) const PING: u8 = 13;
/// Notifies a member that it has lost entries which it had acknowledged.
pub(crate) const ACKNOWLEDGED_ENTRIES_LOST: u8 = 14;
/// The answer to [`ACKNOWLEDGED_ENTRIES_LOST`] if the member confirms the loss. It stops then.
pub(crate) const LOSS_CONFIRMED: &[u8] = &[1];

/// Asks for the term of the last vote that the member has persisted.
pub(crate) const LAST_VOTED_TERM: u8 = 15;
/// Asks for the latest data format that the member knows.
pub(crate) const LATEST_FORMAT: u8 = 16;
/// Announces the size of a snapshot before it begins.
pub(crate) const SNAPSHOT_SIZE: u8 = 17;
/// Sends some of the snapshot's records as they are stored, on the transport's ordered lane.
pub(crate) const SNAPSHOT_STORED_CHUNK: u8 = 18;

/// The error for a message that cannot be decoded, or that is not for this member.
pub(crate) const ERROR_MALFORMED: u16 = 1;
/// The error of a member whose openraft has stopped.
pub(crate) const ERROR_STOPPED: u16 = 2;
/// The error of a member that refuses a snapshot.
pub(crate) const ERROR_SNAPSHOT_REFUSED: u16 = 3;
/// The error of a member whose disk hangs. The caller retries after a pause.
pub(crate) const ERROR_DISK_HANGS: u16 = 4;
/// The error of a member that can continue with the same snapshot later, as after its restart. The caller
/// retries after a pause.
pub(crate) const ERROR_SNAPSHOT_INTERRUPTED: u16 = 5;
