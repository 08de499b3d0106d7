//! Repeats a request in another form if an S3 server refuses the usual one, and keeps to the form
//! that worked. No fallback weakens a request: a conditional write stays conditional.

use object_store::{Error, ObjectStore};
use quorate_cluster::root_cause;

use super::Store;
use crate::{Result, block_on};

/// Another form of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fallback {
    /// Writes have a checksum. A bucket with Object Lock needs one, and some servers refuse it.
    Checksums,
    /// Each object is deleted with a request of its own, for a server without `DeleteObjects`.
    SingleDeletions,
}

impl Fallback {
    /// The variable of `object_store` that selects this form, and its value.
    pub(super) fn variable(self) -> (&'static str, &'static str) {
        match self {
            Fallback::Checksums => ("AWS_CHECKSUM_ALGORITHM", "sha256"),
            Fallback::SingleDeletions => ("AWS_DISABLE_BULK_DELETE", "true"),
        }
    }

    fn may_help_with(self, error: &Error) -> bool {
        let cause = root_cause(error).to_ascii_lowercase();
        match self {
            Fallback::Checksums => cause.contains("md5") || cause.contains("checksum"),
            // Servers refuse `DeleteObjects` with all kinds of answers.
            Fallback::SingleDeletions => true,
        }
    }
}

impl Store {
    /// The inner result is that of the last attempt. The outer one fails if there is no client.
    pub(super) fn send_with_fallback(
        &self,
        fallback: Fallback,
        request: impl AsyncFn(&dyn ObjectStore) -> Result<(), Error>,
    ) -> Result<Result<(), Error>> {
        let is_available = self.is_s3() && !self.fallbacks.lock().contains(&fallback);
        match block_on(request(&*self.client()?)) {
            Err(error) if is_available && fallback.may_help_with(&error) => {}
            result => return Ok(result),
        }
        let mut variables = self.variables()?;
        variables.set_default(fallback.variable());
        let result = block_on(request(&*self.options.build_client(&variables)?));
        if result.is_ok() && self.fallbacks.lock().insert(fallback) {
            tracing::info!(?fallback, "the store needs another form of requests");
        }
        Ok(result)
    }
}
