//! ResourceSlices, grouped into the pools that drivers publish.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use api_client::Delta;
use api_types::{
    ApiObject, Shared, Str,
    core::{Node, NodeSelector},
    resource::{Device, ResourceSlice},
    rules::ParsedNodeSelector,
};
use schema::Quantity;

/// The driver and the pool's name.
type PoolId = (Str, Str);

#[derive(Default)]
pub struct Pools {
    pools: HashMap<PoolId, Pool>,
    /// The pools that have a slice with this `nodeName`. The empty name stands for slices without one.
    by_node: HashMap<Str, BTreeSet<PoolId>>,
}

#[derive(Default)]
pub struct Pool {
    /// The slices of all generations, by name.
    slices: BTreeMap<Str, Slice>,
    /// Only the slices of the newest generation count.
    generation: i64,
    pub state: PoolState,
    has_binding_conditions: bool,
    /// The totals of the shared counters, by counter set and name.
    pub counters: HashMap<(Str, Str), Quantity>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum PoolState {
    /// The driver has not published all slices of this generation yet.
    #[default]
    Incomplete,
    /// A device or a counter set appears twice, or a device consumes a counter that does not exist.
    Invalid,
    Usable,
}

struct Slice {
    object: Arc<ResourceSlice>,
    /// One entry for the whole slice, or one for each device.
    nodes: Vec<Nodes>,
}

/// The nodes that can use a device.
enum Nodes {
    All,
    Named(Str),
    Selected(ParsedNodeSelector),
    None,
}

impl Nodes {
    fn new(name: Option<&Str>, selector: Option<&Shared<NodeSelector>>, all: Option<bool>) -> Self {
        match (name, selector, all) {
            (Some(name), ..) => Self::Named(name.clone()),
            (_, Some(selector), _) => Self::Selected(ParsedNodeSelector::lazy(selector)),
            (.., Some(true)) => Self::All,
            _ => Self::None,
        }
    }

    fn contains(&self, node: &Node) -> bool {
        match self {
            Self::All => true,
            Self::Named(name) => *name == node.name(),
            Self::Selected(selector) => selector.matches(node),
            Self::None => false,
        }
    }
}

impl Slice {
    fn new(object: Arc<ResourceSlice>) -> Self {
        let spec = &object.spec;
        let nodes = if spec.per_device_node_selection == Some(true) {
            let of = |own: &Device| Nodes::new(own.node_name.as_ref(), own.node_selector.as_ref(), own.all_nodes);
            spec.devices.iter().map(of).collect()
        } else {
            vec![Nodes::new(spec.node_name.as_ref(), spec.node_selector.as_ref(), spec.all_nodes)]
        };
        Self { object, nodes }
    }
}

impl Pools {
    pub fn update(&mut self, delta: &Delta<ResourceSlice>) {
        // A slice's driver, pool and node cannot change.
        let slice = delta.object();
        let id = (slice.spec.driver.clone(), slice.spec.pool.name.clone());
        let pool = self.pools.entry(id.clone()).or_default();
        match &delta.new {
            Some(new) => pool.slices.insert(new.metadata.name.clone(), Slice::new(new.clone())),
            None => pool.slices.remove(slice.name()),
        };
        pool.refresh();
        let node = slice.spec.node_name.clone().unwrap_or_default();
        let of_node = self.by_node.entry(node.clone()).or_default();
        if pool.slices.values().any(|other| other.object.spec.node_name == slice.spec.node_name) {
            of_node.insert(id);
            return;
        }
        of_node.remove(&id);
        if of_node.is_empty() {
            self.by_node.remove(&node);
        }
        if pool.slices.is_empty() {
            self.pools.remove(&id);
        }
    }

    /// The pools with a slice for the node, by driver and name. Those whose devices delay the binding come last.
    pub fn of_node(&self, node: &Node) -> Vec<&Pool> {
        let ids: BTreeSet<_> =
            [node.name(), ""].into_iter().filter_map(|name| self.by_node.get(name)).flatten().collect();
        let reaches = |pool: &&Pool| pool.current().flat_map(|slice| &slice.nodes).any(|nodes| nodes.contains(node));
        let mut pools: Vec<_> = ids.into_iter().map(|id| &self.pools[id]).filter(reaches).collect();
        pools.sort_by_key(|pool| pool.has_binding_conditions);
        pools
    }
}

impl Pool {
    pub fn devices(&self) -> impl Iterator<Item = (&ResourceSlice, &Device)> {
        self.current().flat_map(|slice| slice.object.spec.devices.iter().map(|device| (&*slice.object, device)))
    }

    /// The devices that the node can use.
    pub(crate) fn devices_for(&self, node: &Node) -> Vec<(&ResourceSlice, &Device)> {
        let mut found = Vec::new();
        for Slice { object, nodes } in self.current() {
            let devices = object.spec.devices.iter().map(|device| (&**object, device));
            match &nodes[..] {
                [nodes] if nodes.contains(node) => found.extend(devices),
                [_] => {}
                each => found.extend(devices.zip(each).filter(|(_, nodes)| nodes.contains(node)).map(|(own, _)| own)),
            }
        }
        found
    }

    fn current(&self) -> impl Iterator<Item = &Slice> {
        self.slices.values().filter(|slice| slice.object.spec.pool.generation == self.generation)
    }

    fn refresh(&mut self) {
        self.generation = self.slices.values().map(|slice| slice.object.spec.pool.generation).max().unwrap_or(0);
        let expected = self.current().next().map(|slice| slice.object.spec.pool.resource_slice_count);
        if i64::try_from(self.current().count()).ok() != expected {
            self.state = PoolState::Incomplete;
            return;
        }
        let mut sets = HashSet::new();
        let mut names = HashSet::new();
        let mut counters = HashMap::new();
        let mut is_valid = true;
        for set in self.current().flat_map(|slice| &slice.object.spec.shared_counters) {
            is_valid &= sets.insert(&set.name);
            counters.extend(set.counters.iter().map(|(name, own)| ((set.name.clone(), name.clone()), *own.value)));
        }
        for (_, device) in self.devices() {
            is_valid &= names.insert(&device.name);
            is_valid &= consumed_counters(device).all(|(counter, _)| counters.contains_key(&counter));
        }
        let has_binding_conditions = self.devices().any(|(_, device)| !device.binding_conditions.is_empty());
        (self.counters, self.has_binding_conditions) = (counters, has_binding_conditions);
        self.state = if is_valid { PoolState::Usable } else { PoolState::Invalid };
    }
}

/// What an allocated device takes from its pool's counters, by counter set and name.
pub fn consumed_counters(device: &Device) -> impl Iterator<Item = ((Str, Str), Quantity)> {
    device.consumes_counters.iter().flat_map(|set| {
        set.counters.iter().map(|(name, counter)| ((set.counter_set.clone(), name.clone()), *counter.value))
    })
}
