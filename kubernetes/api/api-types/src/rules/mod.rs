//! Rules that several components apply to typed objects. Those that the API server needs too are implemented in
//! `schema`, and only adapted here.

mod label_selector;
mod node_affinity;
mod pod;
mod resources;
mod taints;

pub use node_affinity::{
    NodeSelectorError, ParsedNodeSelector, PreferredSchedulingTerms, RequiredNodeAffinity, RequirementError,
};
pub use schema::pod_resources::PodResourcesOptions;
pub use taints::find_untolerated_taint;

#[cfg(test)]
fn decode<T: crate::Json + Default>(json: serde_json::Value) -> T {
    T::from_json(&json).unwrap()
}
