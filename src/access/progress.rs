//! Tells a person how a command's work goes, through the printer that the command line has set.

use std::sync::OnceLock;

use quorate_agent::finding::Finding;

static PRINTER: OnceLock<fn(Progress)> = OnceLock::new();

/// What a person should learn while a command works.
#[derive(Debug)]
pub(crate) enum Progress {
    /// A stage that was reached, which is a part of the command's result.
    Stage(String),
    /// What the command is busy with before it has a result.
    Activity(&'static str),
    Warning(String),
    /// What a check of a cluster file has found.
    Finding(Finding),
}

/// Shows a [`Progress::Stage`], which is written as for `format!`.
macro_rules! tell {
    ($($text:tt)*) => { $crate::access::Progress::Stage(format!($($text)*)).show() };
}
pub(super) use tell;

impl Progress {
    pub(super) fn show(self) {
        if let Some(printer) = PRINTER.get() {
            printer(self);
        }
    }
}

pub(crate) fn show_finding(finding: Finding) {
    Progress::Finding(finding).show();
}

pub(crate) fn set_progress_printer(printer: fn(Progress)) {
    PRINTER.get_or_init(|| printer);
}
