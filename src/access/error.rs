//! The errors that a user has to answer with another command. All others are only printed.

/// The cluster's platform cannot do what a command asks for. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[error("{why}; {way}")]
pub(crate) struct Unsupported {
    pub(super) why: &'static str,
    /// The way that works on that platform.
    pub(super) way: &'static str,
}

/// The error of all that needs a reconciler, for a cluster that is named by its endpoints.
pub(super) const NO_RECONCILER: Unsupported = Unsupported {
    why: "endpoints lead only to the members, and not to what manages them",
    way: "name the cluster with --home, or use `kubectl quorate`",
};

/// The same for members that somebody else runs.
pub(super) const NOT_OURS: Unsupported = Unsupported {
    why: "somebody else runs these members, and the agents never change them",
    way: "run `quorate status` for the commands that repair them, or edit the file of each agent",
};

/// Returns a [`BadInput`](super::BadInput) whose text is written as for `format!`.
macro_rules! refuse {
    ($($text:tt)*) => { return Err($crate::access::BadInput(format!($($text)*)).into()) };
}
pub(crate) use refuse;
