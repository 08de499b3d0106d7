//! Chooses the prefixes and keys that a report shows.

use std::cmp::Reverse;

use bytes::Bytes;
use quorate_io::proto::quoratepb::{KeyUsage, UsageRow};

use super::{Name, Node, PrefixSums, ROOT, combine};

/// How many keys are listed for their writes, and how many for their written bytes.
const MOST_WRITTEN_KEYS: usize = 10;
/// A prefix is not split if even its largest part is this many times smaller, because the rows of
/// such parts would hide their sum.
const MAX_SPLIT_RATIO: u64 = 50;

impl PrefixSums {
    /// The largest and the most written prefixes in at most `max_rows` rows, and the most written
    /// keys. The revisions and the uptime are left 0.
    pub fn report(&self, max_rows: usize) -> KeyUsage {
        let mut rows = self.choose_rows();
        // A quarter of the rows goes to those with the most writes, however small they are.
        let mut shown = self.take_best(&mut rows, max_rows / 4, |it| it.amounts.writes);
        shown.extend(self.take_best(&mut rows, max_rows - shown.len(), Node::weight));
        shown.sort_by_key(|it| (Reverse(self.nodes[*it].weight()), &self.name(*it).bytes));

        let total = self.nodes[ROOT].amounts;
        let subtract =
            |rest, it: &usize| combine(rest, self.nodes[*it].amounts, u64::saturating_sub);
        KeyUsage {
            total: Some(total),
            other: Some(shown.iter().fold(total, subtract)),
            rows: shown.into_iter().map(|it| self.row(it)).collect(),
            most_written: self.most_written().into_iter().map(|it| self.row(it)).collect(),
            separators: self.separators.clone(),
            ..KeyUsage::default()
        }
    }

    /// Nodes that do not overlap. They begin as the children of the root, and one that has most of
    /// the bytes is replaced by its own children.
    fn choose_rows(&self) -> Vec<usize> {
        let mut children = vec![Vec::new(); self.nodes.len()];
        for (position, node) in self.nodes.values().enumerate().skip(1) {
            children[node.parent].push(position);
        }
        let mut rows = children[ROOT].clone();
        while let Some(split) = rows.iter().position(|it| self.is_split(*it, &children[*it], &rows))
        {
            let row = rows.swap_remove(split);
            rows.extend(&children[row]);
        }
        // A longer prefix of the same keys says more about them.
        for row in &mut rows {
            while let [only] = children[*row][..]
                && !self.name(only).is_key
                && self.nodes[only].amounts == self.nodes[*row].amounts
            {
                *row = only;
            }
        }
        rows
    }

    fn is_split(&self, row: usize, children: &[usize], rows: &[usize]) -> bool {
        let weight = |it: &usize| self.nodes[*it].weight();
        if children.is_empty() || weight(&row) <= weight(&ROOT) / 2 {
            return false;
        }
        // `/registry` means the same as `/registry/`.
        if rows.len() == 1 && self.name(row).bytes.len() == self.prefix.len() + 1 {
            return true;
        }
        let prefixes = children.iter().filter(|it| !self.name(**it).is_key);
        // What fills the store has to remain the first row.
        prefixes.map(weight).max().is_some_and(|largest| {
            largest >= weight(&row) / MAX_SPLIT_RATIO
                && rows.iter().all(|it| *it == row || weight(it) <= largest)
        })
    }

    fn most_written(&self) -> Vec<usize> {
        let keys: Vec<_> = (0..self.nodes.len()).filter(|it| self.name(*it).is_key).collect();
        let best =
            |score: fn(&Node) -> u64| self.take_best(&mut keys.clone(), MOST_WRITTEN_KEYS, score);
        let mut keys = [best(|it| it.amounts.writes), best(|it| it.amounts.written_bytes)].concat();
        keys.sort_by_key(|it| {
            let amounts = self.nodes[*it].amounts;
            (Reverse((amounts.writes, amounts.written_bytes)), &self.name(*it).bytes)
        });
        keys.dedup();
        keys
    }

    /// Removes up to `count` nodes with the highest scores above 0, and returns them.
    fn take_best(
        &self,
        nodes: &mut Vec<usize>,
        count: usize,
        score: fn(&Node) -> u64,
    ) -> Vec<usize> {
        nodes.sort_by_key(|it| (Reverse(score(&self.nodes[*it])), &self.name(*it).bytes));
        let scoring = nodes.partition_point(|it| score(&self.nodes[*it]) > 0);
        nodes.drain(..count.min(scoring)).collect()
    }

    fn name(&self, node: usize) -> &Name {
        self.nodes.get_index(node).expect("a position is that of a node").0
    }

    fn row(&self, node: usize) -> UsageRow {
        let Name { bytes, is_key } = self.name(node);
        let amounts = Some(self.nodes[node].amounts);
        UsageRow { name: Bytes::copy_from_slice(bytes), is_key: *is_key, amounts }
    }
}
