//! Runs one part of the housekeeping, so that its failure stops no other.

/// Does a chore unless it has failed a moment ago, and notes its result. This is a macro, because the
/// chore may borrow all of the memory.
macro_rules! chore {
    ($memory:expr, $work:expr, $chore:expr) => {
        if let Some(attempt) = $memory.failures.begin($work) {
            let result = Box::pin($chore).await;
            $memory.failures.finish(attempt, result);
        }
    };
}
pub(super) use chore;
