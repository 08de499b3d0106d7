//! Limits the memory of the responses that a member makes while it applies transactions.
//!
//! The API reserves memory by an estimate before it proposes one. But the store can grow until the
//! transaction is applied, also by its own puts, and applying can neither wait nor refuse it. So
//! beyond this budget a response is given up, and the writes are made all the same.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::limits::Limit;

/// See [the module](self). Clones share it.
#[derive(Clone, Debug)]
pub struct ResponseBudget {
    total_bytes: usize,
    used_bytes: Arc<AtomicUsize>,
}

impl ResponseBudget {
    /// A budget of this many bytes for all responses together.
    pub fn new(total_bytes: usize) -> ResponseBudget {
        ResponseBudget { total_bytes, used_bytes: Arc::default() }
    }

    pub(super) fn empty_share(&self) -> BudgetShare {
        BudgetShare { budget: self.clone(), bytes: 0 }
    }
}

/// What one response takes, until this is dropped.
#[derive(Debug)]
pub(super) struct BudgetShare {
    budget: ResponseBudget,
    bytes: usize,
}

impl BudgetShare {
    /// Returns false if the budget is exceeded afterwards.
    pub(super) fn grow(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        let used = self.budget.used_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        used <= self.budget.total_bytes
            || !Limit::GuaranteedResponseBytes.is_exceeded_by(self.bytes)
    }

    pub(super) fn shrink(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.budget.used_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.shrink(self.bytes);
    }
}
