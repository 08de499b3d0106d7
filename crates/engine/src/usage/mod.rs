//! Sums keys, their bytes and their writes into prefixes, in bounded memory.
//!
//! ```text
//! the index, in key order ─────────┐
//! a file, in revision order ───────┼──> PrefixSums: a tree of prefixes and keys ──> rows
//! a watch, in revision order ──────┘
//! ```
//!
//! Keys are split after each separator, and each node of the tree has the sum of all keys below it. When
//! the tree is full, its least important nodes are dropped (`prune.rs`). Their amounts remain in
//! their parents, so the total is always exact.
//!
//! A node that is dropped and comes back has lost its earlier amounts. In key order none comes back.
//! A file is read twice: once to choose the nodes, and once to count ([`PrefixSums::recount`]). The
//! rows of a watch can be too small if it reports more distinct keys than the tree holds.

mod prune;
mod rows;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use indexmap::{Equivalent, IndexMap};
use quorate_io::proto::quoratepb::Amounts;

use crate::mvcc::RecordHead;

/// Where keys are split unless a person names other bytes.
pub const DEFAULT_SEPARATORS: &[u8] = b"/";
/// The most separators. Each byte of each key is compared with all of them.
pub const MAX_SEPARATORS: usize = 16;
/// The most prefixes and keys that are kept.
const MAX_NODES: usize = 10_000;
/// A key is split at this many separators at most.
const MAX_DEPTH: usize = 16;
/// The most bytes of a name after the prefix of all keys. A longer key counts as a prefix of this length.
const MAX_NAME_BYTES: usize = 1024;
/// The position of the node that has all keys.
const ROOT: usize = 0;

/// The amounts of the keys that begin with one prefix; see [the module](self).
#[derive(Clone, Debug)]
pub struct PrefixSums {
    prefix: Box<[u8]>,
    separators: Bytes,
    /// Each node comes after its parent.
    nodes: IndexMap<Name, Node>,
    /// The nodes of the last key, by depth. The next key usually shares most of them.
    last_path: Vec<usize>,
    /// The most that any dropped node may have had.
    max_dropped: Estimate,
    /// Whether no nodes are added.
    is_recounting: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Name {
    bytes: Box<[u8]>,
    is_key: bool,
}

/// A [`Name`] for look-ups, with the same hash.
#[derive(Clone, Copy, Hash)]
struct NameRef<'a> {
    bytes: &'a [u8],
    is_key: bool,
}

impl Equivalent<Name> for NameRef<'_> {
    fn equivalent(&self, name: &Name) -> bool {
        self.is_key == name.is_key && *self.bytes == *name.bytes
    }
}

#[derive(Clone, Debug, Default)]
struct Node {
    parent: usize,
    /// The number of nodes between this one and the root.
    depth: usize,
    amounts: Amounts,
    /// The most that it may have lost, if it was dropped before.
    max_lost: Estimate,
}

#[derive(Clone, Copy, Debug, Default)]
struct Estimate {
    weight: u64,
    writes: u64,
}

impl PrefixSums {
    /// Empty sums, which ignore all keys that do not begin with `prefix`.
    pub fn new(prefix: &[u8]) -> PrefixSums {
        let root = (Name { bytes: prefix.into(), is_key: false }, Node::default());
        PrefixSums {
            prefix: prefix.into(),
            separators: Bytes::from_static(DEFAULT_SEPARATORS),
            nodes: IndexMap::from([root]),
            last_path: Vec::new(),
            max_dropped: Estimate::default(),
            is_recounting: false,
        }
    }

    /// The same empty sums, which split keys after these bytes, if there are any.
    #[must_use]
    pub fn with_separators(self, separators: &[u8]) -> PrefixSums {
        let separators = if separators.is_empty() { DEFAULT_SEPARATORS } else { separators };
        PrefixSums { separators: Bytes::copy_from_slice(separators), ..self }
    }

    /// The beginning of all keys that are counted.
    pub fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// Adds amounts to a key and to its prefixes. Keys may come in any order, and more than once.
    pub fn add(&mut self, key: &[u8], amounts: Amounts) {
        if !key.starts_with(&self.prefix) {
            return;
        }
        if !self.is_recounting && self.nodes.len() + MAX_DEPTH >= MAX_NODES {
            self.prune();
        }
        add_to(&mut self.nodes[ROOT].amounts, amounts);
        let (mut parent, separators) = (ROOT, std::mem::take(&mut self.separators));
        for (depth, name) in split(key, self.prefix.len(), &separators).enumerate() {
            let Some(node) = self.find_or_insert(name, parent, depth) else { break };
            add_to(&mut self.nodes[node].amounts, amounts);
            match self.last_path.get_mut(depth) {
                Some(last) => *last = node,
                None => self.last_path.push(node),
            }
            parent = node;
        }
        self.separators = separators;
    }

    /// Adds one put or deletion, such as an event of a watch. It changes no stored bytes.
    pub fn add_write(&mut self, key: &[u8], value_bytes: usize) {
        let written_bytes = RecordHead { key, value_bytes, ..RecordHead::default() }.size();
        self.add(key, Amounts { writes: 1, written_bytes, ..Amounts::default() });
    }

    /// Sets all amounts to zero, and lets `add_all` add them again. The nodes stay the same meanwhile,
    /// so each of them is exact afterwards.
    pub(crate) fn recount<T>(&mut self, add_all: impl FnOnce(&mut PrefixSums) -> T) -> T {
        for node in self.nodes.values_mut() {
            (node.amounts, node.max_lost) = Default::default();
        }
        (self.max_dropped, self.is_recounting) = (Estimate::default(), true);
        let result = add_all(self);
        self.is_recounting = false;
        result
    }

    fn find_or_insert(&mut self, name: NameRef<'_>, parent: usize, depth: usize) -> Option<usize> {
        let is_named =
            |it: &usize| self.nodes.get_index(*it).is_some_and(|it| name.equivalent(it.0));
        let last = self.last_path.get(depth).copied().filter(is_named);
        let found = last.or_else(|| self.nodes.get_index_of(&name));
        if found.is_some() || self.is_recounting {
            return found;
        }
        let node = Node { parent, depth, amounts: Amounts::default(), max_lost: self.max_dropped };
        Some(self.nodes.insert_full(Name { bytes: name.bytes.into(), is_key: name.is_key }, node).0)
    }
}

/// The prefixes of a key that are longer than `start`, and then the key itself.
fn split<'a>(key: &'a [u8], start: usize, separators: &[u8]) -> impl Iterator<Item = NameRef<'a>> {
    let end = key.len().min(start + MAX_NAME_BYTES);
    let is_key = end == key.len();
    // The name of a key that is cut must not be that of its own parent.
    let ends = (start..end - usize::from(!is_key))
        .filter(|it| separators.iter().any(|byte| *byte == key[*it]));
    let prefixes = ends.take(MAX_DEPTH).map(|it| NameRef { bytes: &key[..=it], is_key: false });
    prefixes.chain([NameRef { bytes: &key[..end], is_key }])
}

fn add_to(sum: &mut Amounts, amounts: Amounts) {
    *sum = combine(*sum, amounts, u64::saturating_add);
}

fn combine(a: Amounts, b: Amounts, operation: impl Fn(u64, u64) -> u64) -> Amounts {
    Amounts {
        keys: operation(a.keys, b.keys),
        live_bytes: operation(a.live_bytes, b.live_bytes),
        history_bytes: operation(a.history_bytes, b.history_bytes),
        writes: operation(a.writes, b.writes),
        written_bytes: operation(a.written_bytes, b.written_bytes),
    }
}

impl Node {
    /// Its size in bytes. A watch knows only the bytes that were written.
    fn weight(&self) -> u64 {
        let Amounts { live_bytes, history_bytes, written_bytes, .. } = self.amounts;
        live_bytes.saturating_add(history_bytes).max(written_bytes)
    }
}
