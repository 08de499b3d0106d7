//! Chooses the segments that are copied next, to free the space of their removed records.

use std::ops::Range;

use super::segment_bytes;

/// A segment is copied once this share of it is garbage. A lower share would save space, but each
/// freed byte would cost more than the two copied bytes that it costs at most now.
const MIN_GARBAGE_PERCENT: u64 = 33;

/// Less garbage than this is not worth the syncs of a copy.
fn min_garbage_bytes() -> u64 {
    segment_bytes() / 32
}

/// How a segment's bytes are used.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub(super) live: u64,
    pub(super) garbage: u64,
    /// Whether a defragmentation wants any garbage in it gone.
    pub(super) is_marked: bool,
}

impl Usage {
    fn garbage_percent(self) -> u64 {
        100 * self.garbage / (self.live + self.garbage).max(1)
    }

    fn is_due(self) -> bool {
        self.live == 0
            || (self.is_marked && self.garbage > 0)
            || (self.garbage >= min_garbage_bytes()
                && self.garbage_percent() >= MIN_GARBAGE_PERCENT)
    }
}

/// Neighbouring segments that become one, with at most `room` live bytes. `None` if none is due.
pub(super) fn choose(segments: &[Usage], room: u64) -> Option<Range<usize>> {
    let due = segments.iter().enumerate().filter(|(_, it)| it.is_due() && it.live <= room);
    let (emptiest, usage) = due.max_by_key(|(_, it)| it.garbage_percent())?;
    let (mut chosen, mut live) = (emptiest..emptiest + 1, usage.live);
    // Otherwise a store whose segments each keep a few records would have ever more files.
    let mut joins = |it: &Usage| {
        let is_small =
            it.live <= (2 * live).max(min_garbage_bytes()) && it.live <= segment_bytes() / 4;
        let fits = live + it.live <= room.min(segment_bytes()) && (is_small || it.is_due());
        live += if fits { it.live } else { 0 };
        fits
    };
    chosen.start -= segments[..chosen.start].iter().rev().take_while(|it| joins(it)).count();
    chosen.end += segments[chosen.end..].iter().take_while(|it| joins(it)).count();
    Some(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_live(live: u64) -> Usage {
        Usage { live, garbage: segment_bytes() - live, is_marked: false }
    }

    #[test]
    fn a_full_disk_allows_only_what_needs_no_copy() {
        assert_eq!(choose(&[with_live(1), with_live(0), with_live(1)], 0), Some(1..2));
        assert_eq!(choose(&[with_live(1)], 0), None);
    }

    #[test]
    fn a_few_survivors_in_each_segment_cause_neither_many_files_nor_many_copies() {
        let (mut segments, mut copied, survivors) = (Vec::new(), 0, segment_bytes() / 100);
        for _ in 0..1000 {
            segments.push(with_live(survivors));
            while let Some(chosen) = choose(&segments, u64::MAX) {
                let live = segments[chosen.clone()].iter().map(|it| it.live).sum();
                segments.splice(chosen, [Usage { live, garbage: 0, is_marked: false }]);
                copied += live;
            }
        }
        assert!(segments.len() < 45, "{} segments", segments.len());
        assert!(copied < 1000 * segment_bytes() / 10, "{copied} bytes");
    }
}
