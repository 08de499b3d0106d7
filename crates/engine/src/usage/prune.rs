//! Makes room in a full tree of prefixes, by keeping only the nodes that a report may need.

use std::cmp::Reverse;

use super::{Estimate, MAX_DEPTH, Name, Node, PrefixSums, ROOT};

/// How important a node is in one respect. Nodes with 0 are not kept for it.
type Score = fn(&Name, &Node) -> u64;

/// How many nodes are kept for each reason. Together they fill half of the tree.
const REASONS: [(usize, Score); 6] = [
    (1500, |_, it| it.weight()),
    (500, |_, it| it.amounts.writes),
    (250, |_, it| it.amounts.written_bytes),
    // A prefix whose records are spread over a whole file is small when it first appears. These
    // two keep it until it has grown (Metwally et al., the Space-Saving algorithm).
    (750, |_, it| it.estimate().weight),
    (750, |_, it| it.estimate().writes),
    // The first levels are listed completely, however small some of their prefixes are.
    (1250, |name, it| {
        let height = (MAX_DEPTH - it.depth) as u64;
        if name.is_key { 0 } else { (height << 56) | it.weight().min((1 << 56) - 1) }
    }),
];

impl Node {
    /// The most that it may have had in all.
    fn estimate(&self) -> Estimate {
        Estimate {
            weight: self.weight().saturating_add(self.max_lost.weight),
            writes: self.amounts.writes.saturating_add(self.max_lost.writes),
        }
    }
}

impl PrefixSums {
    /// Drops at least about half of the nodes.
    pub(super) fn prune(&mut self) {
        let is_kept = self.choose_nodes();
        let mut new_positions = Vec::with_capacity(is_kept.len());
        let mut kept = 0;
        self.nodes.retain(|_, node| {
            let is_kept = is_kept[new_positions.len()];
            new_positions.push(kept);
            if is_kept {
                node.parent = new_positions[node.parent];
                kept += 1;
            } else {
                let Estimate { weight, writes } = node.estimate();
                self.max_dropped.weight = self.max_dropped.weight.max(weight);
                self.max_dropped.writes = self.max_dropped.writes.max(writes);
            }
            is_kept
        });
        for it in &mut self.last_path {
            *it = new_positions[*it];
        }
    }

    /// Whether each node is kept. The parent of a kept node is kept too.
    fn choose_nodes(&self) -> Vec<bool> {
        let mut is_kept = vec![false; self.nodes.len()];
        is_kept[ROOT] = true;
        let mut keep_with_parents = |mut node: usize| {
            let mut count = 0;
            while !std::mem::replace(&mut is_kept[node], true) {
                (node, count) = (self.nodes[node].parent, count + 1);
            }
            count
        };
        // In key order, only these can get more keys.
        for node in &self.last_path {
            keep_with_parents(*node);
        }
        for (count, score) in REASONS {
            let scores = self.nodes.iter().map(|(name, node)| Reverse(score(name, node)));
            let mut best: Vec<_> = scores.zip(0_usize..).filter(|it| it.0.0 > 0).collect();
            if best.len() > count {
                best.select_nth_unstable(count);
                best.truncate(count);
            }
            best.sort_unstable();
            let mut kept = 0;
            for (_, node) in best {
                kept += keep_with_parents(node);
                if kept >= count {
                    break;
                }
            }
        }
        is_kept
    }
}
