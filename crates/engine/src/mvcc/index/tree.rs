//! A B+ tree of keys with their histories.
//!
//! Two things distinguish it from `BTreeMap`. A copy takes constant time, because nodes are shared
//! until one side changes them, so a large read needs no lock. And each node has a [`Summary`] of
//! its keys, so a count, a search for changes or a compaction skips most of them.

use std::cmp::Ordering;
use std::iter::Peekable;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use super::key_history::KeyHistory;
use super::leaf::Leaf;
use crate::limits::Limit;
use crate::mvcc::range::{Direction, KeyBounds};
use crate::mvcc::revision::{RECORD_OVERHEAD_BYTES, RecordHead};

/// What is known about some keys without visiting them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The number of keys, including deleted ones that still have history.
    pub keys: usize,
    /// The length of these keys in bytes.
    pub key_bytes: usize,
    /// The size of their last records in bytes.
    pub record_bytes: usize,
    /// About how much memory their histories take outside of the leaves.
    pub(super) heap_bytes: usize,
    /// The number of keys that exist now.
    pub(super) live_keys: usize,
    /// The length of those keys in bytes.
    pub(super) live_key_bytes: usize,
    /// No key has changed after this revision.
    pub(super) last_change: i64,
    /// No key was created or deleted after this revision.
    pub(super) stable_since: i64,
    /// All keys exist at the revisions from this one up to `all_live_until`.
    all_live_from: i64,
    /// This can be too low, because it is not raised when a deleted key is created again.
    pub(super) all_live_until: i64,
    /// A compaction at an earlier revision removes nothing.
    pub(super) removable_at: i64,
}

impl Default for Summary {
    /// The summary of no keys.
    fn default() -> Summary {
        Summary {
            keys: 0,
            key_bytes: 0,
            record_bytes: 0,
            heap_bytes: 0,
            live_keys: 0,
            live_key_bytes: 0,
            last_change: 0,
            stable_since: 0,
            all_live_from: 0,
            all_live_until: i64::MAX,
            removable_at: i64::MAX,
        }
    }
}

impl Summary {
    pub(super) fn of(key: &[u8], history: &KeyHistory) -> Summary {
        let life = history.last_life();
        Summary {
            keys: 1,
            key_bytes: key.len(),
            record_bytes: history.last().size() as usize,
            heap_bytes: history.heap_bytes(),
            live_keys: usize::from(history.is_live()),
            live_key_bytes: if history.is_live() { key.len() } else { 0 },
            last_change: history.last().main,
            stable_since: if history.is_live() { life.start } else { life.end },
            all_live_from: life.start,
            all_live_until: life.end,
            removable_at: history.removable_at(),
        }
    }

    pub(super) fn plus(self, other: Summary) -> Summary {
        Summary {
            keys: self.keys + other.keys,
            key_bytes: self.key_bytes + other.key_bytes,
            record_bytes: self.record_bytes + other.record_bytes,
            heap_bytes: self.heap_bytes + other.heap_bytes,
            live_keys: self.live_keys + other.live_keys,
            live_key_bytes: self.live_key_bytes + other.live_key_bytes,
            last_change: self.last_change.max(other.last_change),
            stable_since: self.stable_since.max(other.stable_since),
            all_live_from: self.all_live_from.max(other.all_live_from),
            all_live_until: self.all_live_until.min(other.all_live_until),
            removable_at: self.removable_at.min(other.removable_at),
        }
    }

    /// How many of the keys exist at the revision `main`; `None` if they have to be visited to tell.
    pub(super) fn count_at(&self, main: i64) -> Option<usize> {
        if self.stable_since <= main {
            return Some(self.live_keys);
        }
        // Each page of a list counts the rest of its range, also if that has been deleted since.
        (self.all_live_from..self.all_live_until).contains(&main).then_some(self.keys)
    }

    /// The same without the deleted keys in its three sizes, unless some of them may exist at the revision `main`.
    #[must_use]
    pub fn without_deleted_at(self, main: i64) -> Summary {
        if self.stable_since > main {
            return self;
        }

        let tombstone_bytes = self.key_bytes - self.live_key_bytes
            + (self.keys - self.live_keys) * RECORD_OVERHEAD_BYTES;
        Summary {
            keys: self.live_keys,
            key_bytes: self.live_key_bytes,
            record_bytes: self.record_bytes.saturating_sub(tombstone_bytes),
            ..self
        }
    }

    /// Adds a record to the history of one of these keys.
    fn push_change(&mut self, history: &mut KeyHistory, record: &RecordHead<'_>) {
        let others = self.minus(Summary::of(record.key, history));
        history.push(record);
        *self = others.plus(Summary::of(record.key, history));
    }

    /// The revisions stay, because they are only bounds.
    fn minus(self, part: Summary) -> Summary {
        Summary {
            keys: self.keys - part.keys,
            key_bytes: self.key_bytes - part.key_bytes,
            record_bytes: self.record_bytes - part.record_bytes,
            heap_bytes: self.heap_bytes - part.heap_bytes,
            live_keys: self.live_keys - part.live_keys,
            live_key_bytes: self.live_key_bytes - part.live_key_bytes,
            ..self
        }
    }
}

type Key = Box<[u8]>;

/// What [`Tree::retain`] does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retain {
    Keep,
    Remove,
    /// Keeps this key and all later ones. The next call begins with this key.
    Pause,
}

/// A tree, or a part of one.
#[derive(Clone, Debug)]
pub(super) struct Tree {
    pub(super) summary: Summary,
    node: Arc<Node>,
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Leaf),
    /// Each child with a lower bound of its keys. That of the first child is not used.
    Branch(Vec<(Key, Tree)>),
}

impl Default for Tree {
    fn default() -> Tree {
        Tree::new(Node::Leaf(Leaf::default()))
    }
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.len(),
            Node::Branch(children) => children.len(),
        }
    }

    fn summary(&self) -> Summary {
        let none = Summary::default();
        match self {
            Node::Leaf(leaf) => (0..leaf.len())
                .fold(none, |sum, at| sum.plus(Summary::of(leaf.key(at), leaf.history(at)))),
            Node::Branch(children) => children.iter().fold(none, |sum, it| sum.plus(it.1.summary)),
        }
    }
}

impl Tree {
    fn new(node: Node) -> Tree {
        Tree { summary: node.summary(), node: Arc::new(node) }
    }

    /// A tree of ascending leaves, none of which may be empty.
    pub(super) fn from_leaves(leaves: Vec<Leaf>) -> Tree {
        let with_bound = |leaf: Leaf| (Key::from(leaf.key(0)), Tree::new(Node::Leaf(leaf)));
        let mut level: Vec<_> = leaves.into_iter().map(with_bound).collect();

        while level.len() > 1 {
            let mut children = std::mem::take(&mut level).into_iter();
            while let Some((bound, _)) = children.as_slice().first() {
                let bound = bound.clone();
                let branch = children.by_ref().take(Limit::IndexNodeItems.get()).collect();
                level.push((bound, Tree::new(Node::Branch(branch))));
            }
        }
        level.pop().map_or_default(|(_, root)| root)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<(&[u8], &KeyHistory)> {
        match &*self.node {
            Node::Leaf(leaf) => leaf.search(key).ok().map(|at| (leaf.key(at), leaf.history(at))),
            Node::Branch(children) => children[child_for(children, key)].1.get(key),
        }
    }

    /// Adds a record to the history of its key. If the tree had that key, it also takes the next of
    /// `further` records while the same leaf has their keys, as when a range is deleted.
    pub(super) fn insert<'a>(
        &mut self,
        record: &RecordHead<'_>,
        further: &mut Peekable<impl Iterator<Item = RecordHead<'a>>>,
    ) {
        if let Some(right) = self.insert_and_split(record, further) {
            let left = (Key::default(), std::mem::take(self));
            *self = Tree::new(Node::Branch(vec![left, right]));
        }
    }

    /// Returns a new right sibling if the node has become too large.
    fn insert_and_split<'a>(
        &mut self,
        record: &RecordHead<'_>,
        further: &mut Peekable<impl Iterator<Item = RecordHead<'a>>>,
    ) -> Option<(Key, Tree)> {
        let key = record.key;
        let (bound, right) = match Arc::make_mut(&mut self.node) {
            Node::Leaf(leaf) => match leaf.search(key) {
                Ok(mut at) => {
                    self.summary.push_change(leaf.history_mut(at), record);

                    while let Some(next) = further.peek()
                        && let Some(found) = leaf.find_near(at + 1, next.key)
                    {
                        at = found;
                        self.summary.push_change(leaf.history_mut(at), next);
                        further.next();
                    }
                    return None;
                }
                Err(at) => {
                    let history = KeyHistory::new(record);
                    self.summary = self.summary.plus(Summary::of(key, &history));
                    let right = leaf.insert(at, key, history)?;
                    (Key::from(right.key(0)), Node::Leaf(right))
                }
            },
            Node::Branch(children) => {
                let at = child_for(children, key);
                let others = self.summary.minus(children[at].1.summary);
                let sibling = children[at].1.insert_and_split(record, further);
                self.summary = others.plus(children[at].1.summary);
                let sibling = sibling?;
                self.summary = self.summary.plus(sibling.1.summary);
                let right = insert_child(children, at + 1, sibling)?;
                (right[0].0.clone(), Node::Branch(right))
            }
        };
        self.summary = self.node.summary();
        Some((bound, Tree::new(right)))
    }

    /// Calls `visit` for the keys within the bounds, except for those of subtrees that `skip`
    /// accepts. It is asked only about subtrees that lie wholly within the bounds.
    pub(super) fn walk<'a, B>(
        &'a self,
        (from, to): KeyBounds<'_>,
        direction: Direction,
        skip: &mut impl FnMut(&Summary) -> bool,
        visit: &mut impl FnMut(&'a [u8], &'a KeyHistory) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        if (from, to) == (Bound::Unbounded, Bound::Unbounded) && skip(&self.summary) {
            return ControlFlow::Continue(());
        }
        match &*self.node {
            Node::Leaf(leaf) => {
                let first = leaf.partition_point(|key| is_beyond(key, from, Ordering::Less));
                let end = leaf.partition_point(|key| !is_beyond(key, to, Ordering::Greater));
                direction.order(first..end).try_for_each(|at| visit(leaf.key(at), leaf.history(at)))
            }
            Node::Branch(children) => {
                let child = |bound| match bound {
                    Bound::Included(key) | Bound::Excluded(key) => Some(child_for(children, key)),
                    Bound::Unbounded => None,
                };
                let (first, last) =
                    (child(from).unwrap_or(0), child(to).unwrap_or(children.len() - 1));
                direction.order(first..=last).try_for_each(|at| {
                    let from = if at == first { from } else { Bound::Unbounded };
                    let to = if at == last { to } else { Bound::Unbounded };
                    children[at].1.walk((from, to), direction, skip, visit)
                })
            }
        }
    }

    /// Lets `keep` change or remove the keys from `from` on, except for those of subtrees from which
    /// a compaction at `compacted` removes nothing. Returns the key at which it has paused.
    pub(super) fn retain(
        &mut self,
        from: &[u8],
        compacted: i64,
        keep: &mut impl FnMut(&[u8], &mut KeyHistory) -> Retain,
    ) -> Option<Key> {
        let next = self.retain_and_merge(from, compacted, keep);
        while let Node::Branch(children) = &*self.node
            && children.len() < 2
        {
            *self = children.first().map_or_default(|it| it.1.clone());
        }
        next
    }

    fn retain_and_merge(
        &mut self,
        from: &[u8],
        compacted: i64,
        keep: &mut impl FnMut(&[u8], &mut KeyHistory) -> Retain,
    ) -> Option<Key> {
        if self.summary.removable_at > compacted {
            return None;
        }

        let next = match Arc::make_mut(&mut self.node) {
            Node::Leaf(leaf) => {
                let (Ok(first) | Err(first)) = leaf.search(from);
                let mut next = None;
                leaf.retain(first, |key, history| {
                    let decision = if next.is_some() { Retain::Keep } else { keep(key, history) };
                    if decision == Retain::Pause {
                        next = Some(Key::from(key));
                    }
                    decision != Retain::Remove
                });
                next
            }
            Node::Branch(children) => {
                let first = child_for(children, from);
                let next = children[first..]
                    .iter_mut()
                    .find_map(|(_, child)| child.retain_and_merge(from, compacted, keep));
                children.retain(|it| it.1.summary.keys > 0);
                children.dedup_by(|right, left| left.1.absorb(right));
                next
            }
        };
        self.summary = self.node.summary();
        next
    }

    /// Takes over the items of the right sibling if both are small, and returns whether it has.
    fn absorb(&mut self, (bound, right): &mut (Key, Tree)) -> bool {
        if self.node.len() + right.node.len() > Limit::IndexNodeItems.get() * 3 / 4 {
            return false;
        }
        if let (Node::Leaf(leaf), Node::Leaf(more)) = (&*self.node, &*right.node)
            && !leaf.has_room_for(more)
        {
            return false;
        }

        match (Arc::make_mut(&mut self.node), Arc::make_mut(&mut right.node)) {
            (Node::Leaf(leaf), Node::Leaf(more)) => leaf.append(std::mem::take(more)),
            (Node::Branch(children), Node::Branch(more)) => {
                more[0].0 = std::mem::take(bound);
                children.append(more);
            }
            _ => return false,
        }
        self.summary = self.summary.plus(right.summary);
        true
    }
}

fn child_for(children: &[(Key, Tree)], key: &[u8]) -> usize {
    children[1..].partition_point(|it| *it.0 <= *key)
}

/// Whether a bound excludes a key. `outside` is the side of the bound on which it excludes keys.
fn is_beyond(key: &[u8], bound: Bound<&[u8]>, outside: Ordering) -> bool {
    match bound {
        Bound::Included(it) => key.cmp(it) == outside,
        Bound::Excluded(it) => key.cmp(it) != outside.reverse(),
        Bound::Unbounded => false,
    }
}

/// Inserts a child, and splits off the upper ones if there are too many.
fn insert_child(
    children: &mut Vec<(Key, Tree)>,
    at: usize,
    child: (Key, Tree),
) -> Option<Vec<(Key, Tree)>> {
    children.insert(at, child);
    Limit::IndexNodeItems
        .is_exceeded_by(children.len())
        .then(|| children.split_off(children.len() / 2))
}
