//! Which nodes have each container image.

use std::collections::{HashMap, HashSet};

use api_types::{Str, core::Node};

use crate::framework::NodeIndex;

#[derive(Default)]
pub struct Images(HashMap<Str, ImageState>);

#[derive(Default)]
pub struct ImageState {
    pub size_bytes: i64,
    pub nodes: HashSet<NodeIndex>,
}

impl Images {
    pub fn get(&self, name: &str) -> Option<&ImageState> {
        self.0.get(name)
    }

    pub(super) fn add_node(&mut self, index: NodeIndex, node: &Node) {
        for image in &node.status.images {
            for name in &image.names {
                let state = self.0.entry(name.clone()).or_default();
                state.size_bytes = image.size_bytes;
                state.nodes.insert(index);
            }
        }
    }

    pub(super) fn remove_node(&mut self, index: NodeIndex, node: &Node) {
        for name in node.status.images.iter().flat_map(|image| &image.names) {
            let Some(state) = self.0.get_mut(name) else { continue };
            state.nodes.remove(&index);
            if state.nodes.is_empty() {
                self.0.remove(name);
            }
        }
    }
}
