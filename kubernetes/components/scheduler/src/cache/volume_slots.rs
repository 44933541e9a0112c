//! A lower bound for the number of further volumes that each node takes. Only near its limit must a node be counted.

use std::{collections::HashMap, sync::Arc};

use api_types::Str;

use super::Cache;
use crate::framework::NodeInfo;

/// All tables are dropped beyond this number, so that those of removed drivers do not accumulate.
const DRIVERS_MAX: usize = 100;

/// The tables by CSI driver, each with the generation of the nodes that it reflects.
#[derive(Default)]
pub struct VolumeSlots(HashMap<Str, (u64, Arc<Vec<i32>>)>);

impl VolumeSlots {
    /// Returns the bounds by node index.
    pub fn get(&mut self, cache: &Cache, driver: &str) -> Arc<Vec<i32>> {
        if self.0.len() > DRIVERS_MAX {
            self.0.clear();
        }
        let (generation, table) = self.0.entry(driver.into()).or_default();
        let slots = Arc::make_mut(table);
        slots.resize(cache.nodes().len(), 0);
        for index in cache.changed_since(*generation) {
            let node = &cache.nodes()[index];
            let limit = cache.storage.volume_limit(&node.name, driver);
            slots[index] = limit.map_or(i32::MAX, |limit| limit.saturating_sub_unsigned(most_volumes(cache, node)));
        }
        *generation = cache.generations().nodes;
        table.clone()
    }
}

/// Every claim counts, whatever its driver or state, so that the bound still holds when claims and volumes change.
fn most_volumes(cache: &Cache, node: &NodeInfo) -> u32 {
    let claims = || node.pods.iter().flat_map(|pod| &pod.claims);
    let bound: Vec<_> = claims().filter_map(|claim| Some(&cache.storage.claim(&claim.key)?.spec.volume_name)).collect();
    let attached =
        cache.storage.attachments(&node.name).filter_map(|own| own.spec.source.persistent_volume_name.as_ref());
    (claims().count() + attached.filter(|volume| !bound.contains(volume)).count()) as u32
}
