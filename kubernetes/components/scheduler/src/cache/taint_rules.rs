//! DeviceTaintRules, which add taints to the devices that drivers publish.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use api_client::Delta;
use api_types::{
    ApiObject, Str,
    resource::{Device, DeviceTaint, DeviceTaintRule, ResourceSlice},
};
use resource_claims::rule_selects;

/// The rules by the pool that they select, and by name. The empty pool name stands for all pools.
#[derive(Default)]
pub struct TaintRules(HashMap<Str, BTreeMap<Str, Arc<DeviceTaintRule>>>);

impl TaintRules {
    pub fn update(&mut self, delta: &Delta<DeviceTaintRule>) {
        if let Some(old) = &delta.old
            && let Some(of_pool) = self.0.get_mut(selected_pool(old))
        {
            of_pool.remove(old.name());
            if of_pool.is_empty() {
                self.0.remove(selected_pool(old));
            }
        }
        if let Some(new) = &delta.new {
            self.0.entry(selected_pool(new).into()).or_default().insert(new.metadata.name.clone(), new.clone());
        }
    }

    /// The device's own taints, and those of the rules that select it.
    pub(crate) fn taints_of<'a>(
        &'a self,
        slice: &'a ResourceSlice,
        device: &'a Device,
    ) -> impl Iterator<Item = &'a DeviceTaint> {
        let pool = slice.spec.pool.name.as_str();
        let rules = [pool, ""].into_iter().filter_map(|pool| self.0.get(pool)).flat_map(BTreeMap::values);
        let selecting = rules.filter(move |rule| rule_selects(rule, &slice.spec.driver, pool, &device.name));
        device.taints.iter().chain(selecting.map(|rule| &rule.spec.taint))
    }
}

fn selected_pool(rule: &DeviceTaintRule) -> &str {
    rule.spec.device_selector.as_ref().and_then(|selector| selector.pool.as_deref()).unwrap_or_default()
}
