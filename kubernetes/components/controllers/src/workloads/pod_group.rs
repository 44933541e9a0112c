//! The finalizer that holds a PodGroup while it has pods that have not finished (`scheduling/podgroupprotection`).

use api_client::{Delta, Key, Selection};
use api_types::{ApiObject, Str, core::Pod, scheduling_v1alpha2::PodGroup};
use time::OffsetDateTime;

use crate::runner::{Controller, Plan, Planned, View, Watch, Write};

const FINALIZER: &str = "scheduling.k8s.io/podgroup-protection";

pub struct PodGroupProtection;

impl Controller for PodGroupProtection {
    fn watches(&self) -> Vec<Watch> {
        let pods = Watch::new(|delta: &Delta<Pod>, _: &View| {
            let has_ended = delta.new.as_ref().is_none_or(|pod| pod.is_terminal());
            group_of(delta.object()).filter(|_| has_ended).into_iter().collect()
        });
        // The alpha API may not be served. A new leader waits for all shared informers, so this one is not shared.
        vec![Watch::each::<PodGroup>().with_selection(Selection::all()), pods]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let Some(group) = view.by_key::<PodGroup>(key) else { return Ok(Plan::none()) };
        let mut next = (*group).clone();
        match (group.is_deleted(), group.has_finalizer(FINALIZER)) {
            (false, false) => next.metadata.finalizers.push(FINALIZER.into()),
            (true, true) if view.by_index(active_pods_by_group, &key.to_string()).is_empty() => {
                next.metadata.finalizers.retain(|finalizer| finalizer != FINALIZER);
            }
            _ => return Ok(Plan::none()),
        }
        Ok(Write::update(next).into())
    }
}

fn group_of(pod: &Pod) -> Option<Key> {
    Some(Key::new(pod.namespace(), pod.spec.scheduling_group.as_ref()?.pod_group_name.as_deref()?))
}

#[inline(never)]
fn active_pods_by_group(pod: &Pod) -> Vec<Str> {
    group_of(pod).filter(|_| !pod.is_terminal()).map(|group| group.to_string().into()).into_iter().collect()
}
