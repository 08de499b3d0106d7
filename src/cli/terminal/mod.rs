//! What commands print, ask and log.

#[macro_use]
pub(super) mod print;

pub(super) mod ask;
mod log_queue;
pub(super) mod logging;
pub(super) mod output;
pub(super) mod progress;
pub(super) mod view;
