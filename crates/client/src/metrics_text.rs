//! Reads single values from a member's metrics, which are in Prometheus' text format.

use super::HttpAnswer;

/// The count on the first line that begins with `name`, which has to end in a space.
pub(super) fn find_metric(page: &HttpAnswer, name: &str) -> Option<u64> {
    let text = String::from_utf8_lossy(&page.body);
    parse_count(text.lines().find_map(|line| line.strip_prefix(name))?)
}

/// Reads a whole number. etcd writes large ones with an exponent.
pub(super) fn parse_count(text: &str) -> Option<u64> {
    text.parse::<f64>().ok()?.to_string().parse().ok()
}
