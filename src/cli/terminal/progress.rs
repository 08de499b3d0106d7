//! Shows long work on standard error if that is a terminal. A bar disappears when it is dropped.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

pub(in crate::cli) fn bar(activity: &'static str, length: u64) -> ProgressBar {
    let style = style("{prefix} {bar:32} {percent:>3} %  {msg}").progress_chars("━╸─");
    let bar = ProgressBar::new(length).with_style(style).with_prefix(activity);
    bar.with_finish(ProgressFinish::AndClear)
}

/// For work of an unknown length.
pub(in crate::cli) fn spinner(activity: &'static str) -> ProgressBar {
    let bar = ProgressBar::new_spinner().with_style(style("{spinner} {msg} ({elapsed})"));
    bar.enable_steady_tick(Duration::from_millis(100));
    bar.with_message(activity).with_finish(ProgressFinish::AndClear)
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}
