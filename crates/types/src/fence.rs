//! The ID under which a standby raises the alarm `CORRUPT` on its source, to stop all writes there.

use super::MemberId;

/// The first bits of each such ID. Those of members are hashes.
const TAG: u64 = 0xf_e0ce;

/// The fence of one attempt to promote one standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fence {
    /// A random number, which tells the standbys of one source apart.
    pub standby: u32,
    /// The number of the attempt, up to [`Fence::MAX_ATTEMPT`].
    pub attempt: u32,
}

impl Fence {
    /// The highest number for which an ID has room.
    pub const MAX_ATTEMPT: u32 = 0xfff;

    /// The member ID of the alarm.
    pub fn id(self) -> MemberId {
        MemberId(TAG << 44 | u64::from(self.standby) << 12 | u64::from(self.attempt))
    }

    /// The fence with this ID; `None` for any other alarm.
    pub fn from_id(MemberId(id): MemberId) -> Option<Fence> {
        let rest = id ^ TAG << 44;
        let attempt = (rest & u64::from(Self::MAX_ATTEMPT)).try_into().ok()?;
        Some(Fence { standby: (rest >> 12).try_into().ok()?, attempt })
    }
}
