//! Shows on standard error how far a snapshot has come: as a bar in a terminal, and else as a line
//! now and then.

use std::io::{IsTerminal, stderr};
use std::sync::Arc;

use indicatif::ProgressBar;
use parking_lot::Mutex;
use quorate_io::clock::Clock;

use crate::cli::prelude::*;
use crate::top::{OnProgress, Progress};

const LINE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn show() -> OnProgress {
    let (bar, last_line_at) = (Mutex::new(None::<ProgressBar>), Mutex::new(Clock.monotonic()));
    let is_terminal = stderr().is_terminal();
    Arc::new(move |progress| match progress {
        Progress::Announced { member, is_leader, bytes } => {
            let why = if is_leader { ", the leader, because no follower is available" } else { "" };
            eprintln!("Downloading a snapshot of {} from {member}{why}.", human_bytes(bytes));
        }
        Progress::Advanced { activity, done_bytes, total_bytes } if is_terminal => {
            let mut bar = bar.lock();
            let bar = bar
                .get_or_insert_with(|| crate::cli::terminal::progress::bar(activity, total_bytes));
            if bar.prefix() != activity {
                bar.set_prefix(activity);
            }
            bar.set_position(done_bytes);
        }
        Progress::Advanced { activity, done_bytes, total_bytes } => {
            let (mut last_line_at, now) = (last_line_at.lock(), Clock.monotonic());
            if now.since(*last_line_at) >= LINE_INTERVAL {
                *last_line_at = now;
                let [done, total] = [done_bytes, total_bytes].map(human_bytes);
                eprintln!("{activity}: {done} of {total}");
            }
        }
        Progress::Finished => drop(bar.lock().take()),
    })
}
