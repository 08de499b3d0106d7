//! A queue of revisions that are added in any order, and taken in ascending order.
//!
//! A compaction adds millions while the state is locked. In one sorted tree, each would miss the
//! processor's cache several times. Short runs are sorted within the cache, and merged as they are
//! taken.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use super::revision::Revision;
use crate::limits::Limit;

/// See [the module](self).
#[derive(Clone, Debug, Default)]
pub(super) struct SortedRuns {
    unsorted: Vec<Revision>,
    /// The lowest revision of each run, and its others in descending order.
    runs: BinaryHeap<Reverse<(Revision, Vec<Revision>)>>,
    len: usize,
}

impl SortedRuns {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All revisions, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Revision> {
        let sorted =
            self.runs.iter().flat_map(|Reverse((lowest, rest))| rest.iter().chain([lowest]));
        sorted.chain(&self.unsorted)
    }

    pub(super) fn push(&mut self, at: Revision) {
        self.unsorted.push(at);
        self.len += 1;
        if Limit::SortedRunLength.is_reached_by(self.unsorted.len()) {
            self.finish_run();
        }
    }

    /// Takes the lowest revision, unless it is later than `last`.
    pub(super) fn pop_up_to(&mut self, last: Revision) -> Option<Revision> {
        self.finish_run();
        let mut run = self.runs.peek_mut().filter(|it| it.0.0 <= last)?;
        let Reverse((lowest, rest)) = &mut *run;
        self.len -= 1;
        Some(match rest.pop() {
            Some(next) => std::mem::replace(lowest, next),
            None => PeekMut::pop(run).0.0,
        })
    }

    fn finish_run(&mut self) {
        let mut run = std::mem::take(&mut self.unsorted);
        run.sort_unstable_by_key(|it| Reverse(*it));
        if let Some(lowest) = run.pop() {
            self.runs.push(Reverse((lowest, run)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn revisions_are_taken_in_order_across_runs_and_while_more_are_added() {
        let (mut queue, mut expected) = (SortedRuns::default(), BTreeSet::new());
        let mut shuffled = (0..20_011).map(|it| Revision::first_of(it * 7919 % 20_011));
        let run = Limit::SortedRunLength.get();
        for (added, last) in [(1, 0), (run, 50), (2 * run + 1, 9000), (9999, 20_011)] {
            for at in shuffled.by_ref().take(added) {
                queue.push(at);
                expected.insert(at);
            }
            assert_eq!(queue.iter().copied().collect::<BTreeSet<_>>(), expected);
            let last = Revision::first_of(last);
            let due: Vec<_> = expected.extract_if(..=last, |_| true).collect();
            assert_eq!(std::iter::from_fn(|| queue.pop_up_to(last)).collect::<Vec<_>>(), due);
            assert_eq!(queue.len(), expected.len());
        }
        assert!(queue.is_empty());
    }
}
