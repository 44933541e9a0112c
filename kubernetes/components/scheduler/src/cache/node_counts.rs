//! A number of pods for each node that has any.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use crate::framework::NodeIndex;

#[derive(Default)]
pub struct NodeCounts(HashMap<u32, i32, RandomState>);

impl NodeCounts {
    pub fn update(&mut self, node: NodeIndex, change: i32) {
        let count = self.0.entry(node as u32).or_default();
        *count += change;
        if *count == 0 {
            self.0.remove(&(node as u32));
        }
    }

    /// The number of nodes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn by_index(&self, node_count: usize) -> Vec<u32> {
        let mut counts = vec![0; node_count];
        self.0.iter().for_each(|(node, count)| counts[*node as usize] = count.unsigned_abs());
        counts
    }

    pub fn iter(&self) -> impl Iterator<Item = (NodeIndex, i64)> {
        self.0.iter().map(|(node, count)| (*node as NodeIndex, i64::from(*count)))
    }
}
