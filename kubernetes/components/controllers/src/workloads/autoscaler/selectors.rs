//! Detects autoscalers that control the same pods. They would undo each other's work, so all of them stop.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use api_client::Key;
use api_types::{ApiObject, Str, autoscaling::HorizontalPodAutoscaler, core::Pod};
use parking_lot::Mutex;
use schema::LabelSelector;

use crate::{objects::label_index, runner::View};

/// Each autoscaler's status and events name the others, which would grow with the square of their number.
const NAMES_MAX: usize = 10;

/// The pod selector of each autoscaler's target, as last read from its scale.
#[derive(Default)]
pub struct Selectors(Mutex<State>);

#[derive(Default)]
struct State {
    selectors: HashMap<Key, LabelSelector>,
    /// The autoscalers by the [`label_index::index_values`] of their selectors.
    index: HashMap<Str, HashSet<Key>>,
}

impl Selectors {
    pub fn set(&self, hpa: &Key, selector: Option<&str>) {
        let State { selectors, index } = &mut *self.0.lock();
        let values = |selector: &LabelSelector| label_index::index_values(&hpa.namespace, selector);
        for value in selectors.remove(hpa).iter().flat_map(values) {
            if index.get_mut(&value).is_some_and(|keys| keys.remove(hpa) && keys.is_empty()) {
                index.remove(&value);
            }
        }
        if let Some(selector) = selector.and_then(|text| LabelSelector::parse(text).ok()) {
            for value in values(&selector) {
                index.entry(value).or_default().insert(hpa.clone());
            }
            selectors.insert(hpa.clone(), selector);
        }
    }

    /// The first names of the other autoscalers that control one of `pods`.
    pub fn overlapping(&self, hpa: &HorizontalPodAutoscaler, pods: &[Arc<Pod>], view: &View) -> Vec<Str> {
        let State { selectors, index } = &*self.0.lock();
        let mut others = BTreeSet::new();
        for replicas in pods.chunk_by(|one, other| one.labels() == other.labels()) {
            let labels = replicas[0].labels();
            let paths = label_index::matching_paths(hpa.namespace(), labels, |value| index.contains_key(value));
            let candidates = paths.iter().filter_map(|path| index.get(path.as_str())).flatten();
            others.extend(candidates.filter(|other| labels.matches(&selectors[*other])).cloned());
        }
        // An autoscaler whose scale has not been read yet is compared by its target.
        let mut unread = view.by_index(by_target, &target_of(hpa));
        unread.retain(|other| other.spec.scale_target_ref == hpa.spec.scale_target_ref);
        others.extend(unread.iter().map(|other| Key::from_object(&**other)).filter(|key| !selectors.contains_key(key)));
        let exists = |other: &Key| other.name != hpa.name() && view.by_key::<HorizontalPodAutoscaler>(other).is_some();
        others.into_iter().filter(exists).take(NAMES_MAX).map(|other| other.name.into()).collect()
    }
}

fn target_of(hpa: &HorizontalPodAutoscaler) -> String {
    format!("{}/{}", hpa.namespace(), hpa.spec.scale_target_ref.name)
}

#[inline(never)]
fn by_target(hpa: &HorizontalPodAutoscaler) -> Vec<Str> {
    vec![target_of(hpa).into()]
}
