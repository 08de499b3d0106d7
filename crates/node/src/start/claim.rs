//! Takes a data directory for a member: locks it, and gives it the stamp that says whose it is.

use quorate_cluster::{ClusterId, ExitKind, FoundingId, Incarnation, MemberId};
use quorate_home::{HomeLock, Layout, NodeHome, Stamp, aside};

use crate::refusal::{StartRefusal, refusal};

/// Locks the data directory, also against processes that use another home.
pub(crate) fn lock_data(home: &NodeHome, lock: &HomeLock) -> Result<(), StartRefusal> {
    if lock.lock_data(home)? {
        return Ok(());
    }

    let what = format!(
        "another process uses the data in {}: an etcd that runs by itself, or another container on \
         the same volume; stop it first",
        home.data_dir().display()
    );
    Err(refusal(ExitKind::Locked, what))
}

/// The stamp for new data of this member.
pub(crate) fn new_stamp(
    cluster: ClusterId,
    member: MemberId,
    founding: Option<FoundingId>,
) -> Result<Stamp, StartRefusal> {
    Ok(Stamp::new(cluster, member, Incarnation(random_id()?), founding))
}

pub(crate) fn random_id() -> Result<u64, StartRefusal> {
    getrandom::u64()
        .map_err(|error| refusal(ExitKind::Unknown, format!("no random numbers: {error}")))
}

/// The stamp of a home that was prepared for its engine, and so has one.
pub(crate) fn require_stamp(home: &NodeHome) -> Result<Stamp, StartRefusal> {
    let missing = || refusal(ExitKind::Unknown, format!("{} has no stamp", home.dir().display()));
    home.read_stamp()?.ok_or_else(missing)
}

/// Writes the stamp into the home and into a new, empty data directory. This is done before the
/// engine runs for the first time.
pub(super) fn stamp_home(
    home: &NodeHome,
    lock: &HomeLock,
    stamp: &Stamp,
    peer_urls: &[String],
    layout: Layout,
) -> Result<(), StartRefusal> {
    aside::set_leftovers_aside(home, lock, stamp.member)?;
    home.write_stamp(lock, stamp)?;

    home.create_data_dir()?;
    home.begin_layout(lock, layout)?;
    home.write_stamp_copy(lock, stamp, peer_urls)?;
    lock_data(home, lock)
}
