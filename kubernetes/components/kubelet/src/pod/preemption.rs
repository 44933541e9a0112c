//! Evicts pods to make room for a critical pod that does not fit (`pkg/kubelet/preemption`).

use std::{collections::BTreeMap, sync::Arc};

use api_client::Kind;
use api_types::{
    ApiObject, Str,
    core::{Node, Pod, PodQOSClass},
    rules::PodResourcesOptions,
};
use tracing::info;

use crate::{
    host::Host,
    spec::{
        self,
        resources::{amount, pod_request},
    },
    termination::Termination,
};

const REASON: &str = "Preempting";
const MESSAGE: &str = "Preempted in order to admit critical pod";

/// The amounts that are lacking, by resource.
type Shortage = BTreeMap<Str, i64>;

/// The evictions for one critical pod.
#[derive(Default)]
pub struct Preemption {
    /// By uid.
    victims: Vec<Str>,
    /// Whether the last call found nothing lacking.
    seemed_to_fit: bool,
}

impl Preemption {
    /// Returns true while evicted or deleted pods are stopping, and false if no eviction can make the pod fit.
    pub async fn make_room(&mut self, host: &Host, pod: &Pod) -> bool {
        let others = host.admitted.others(pod.uid());
        if others.iter().any(|other| self.victims.contains(&other.metadata.uid)) {
            return true;
        }
        let shortage = shortage(pod, &host.cached_node(), &others);
        if shortage.is_empty() {
            // A pod may have stopped since the admission check, which then has to run once more.
            return !std::mem::replace(&mut self.seemed_to_fit, true);
        }
        self.seemed_to_fit = false;
        // The replacement of a force-deleted pod arrives while that pod still holds its resources.
        let current = host.status_cache.list();
        let is_deleted = |uid: &str| current.iter().any(|known| known.uid() == uid && known.is_deleted());
        let (leaving, staying): (Vec<Arc<Pod>>, Vec<Arc<Pod>>) =
            others.into_iter().partition(|other| is_deleted(other.uid()));
        let leaving: Vec<&Pod> = leaving.iter().map(|other| &**other).collect();
        let shortage = without(&shortage, &leaving);
        if shortage.is_empty() {
            return true;
        }
        let victims = select_victims(pod, &staying, &shortage);
        for victim in &victims {
            info!(pod = victim.name(), namespace = victim.namespace(), critical = pod.name(), "preempting a pod");
            host.events.record(*victim, Kind::Warning, REASON, MESSAGE);
            let termination = Termination {
                reason: REASON.into(),
                message: MESSAGE.into(),
                disrupted: true,
                ..Termination::default()
            };
            // The pod manager outlives the workers.
            let _ = host.terminations.send((victim.uid().to_owned(), termination)).await;
        }
        self.victims = victims.iter().map(|victim| victim.metadata.uid.clone()).collect();
        !victims.is_empty()
    }
}

fn request(pod: &Pod, resource: &str) -> i64 {
    if resource == "pods" { spec::pod_slots(pod) } else { pod_request(pod, resource) }
}

fn shortage(pod: &Pod, node: &Node, others: &[Arc<Pod>]) -> Shortage {
    let requests = pod.requests(&PodResourcesOptions::default());
    let lacking = requests.keys().cloned().chain(["pods".into()]).filter_map(|resource: Str| {
        let requested = Some(request(pod, &resource)).filter(|requested| *requested > 0)?;
        let used = others.iter().map(|other| request(other, &resource)).fold(requested, i64::saturating_add);
        let lacking = used - amount(&node.status.allocatable, &resource)?;
        (lacking > 0).then_some((resource, lacking))
    });
    lacking.collect()
}

/// What is still lacking when these pods are gone.
fn without(shortage: &Shortage, pods: &[&Pod]) -> Shortage {
    let left = shortage.iter().map(|(resource, lacking)| {
        (resource.clone(), pods.iter().map(|pod| request(pod, resource)).fold(*lacking, i64::saturating_sub))
    });
    left.filter(|(_, lacking)| *lacking > 0).collect()
}

fn may_preempt(pod: &Pod, victim: &Pod) -> bool {
    !spec::is_critical(victim) || pod.spec.priority.zip(victim.spec.priority).is_some_and(|(own, other)| own > other)
}

/// As few Guaranteed pods as possible, then as few Burstable ones, then as few BestEffort ones. The result is empty if
/// all of them together would not free enough.
fn select_victims<'a>(pod: &Pod, others: &'a [Arc<Pod>], shortage: &Shortage) -> Vec<&'a Pod> {
    let mut victims: Vec<&Pod> = others.iter().map(|other| &**other).filter(|other| may_preempt(pod, other)).collect();
    if !without(shortage, &victims).is_empty() {
        return Vec::new();
    }
    for class in [PodQOSClass::Guaranteed, PodQOSClass::Burstable, PodQOSClass::BestEffort] {
        let mut candidates: Vec<&Pod> = victims.extract_if(.., |victim| victim.qos_class() == class).collect();
        while let Some(index) = closest(&candidates, &without(shortage, &victims)) {
            victims.push(candidates.swap_remove(index));
        }
    }
    victims
}

/// The candidate that leaves the least of the shortage, and among equal ones the smallest. `None` if nothing is lacking.
fn closest(candidates: &[&Pod], shortage: &Shortage) -> Option<usize> {
    if shortage.is_empty() {
        return None;
    }
    // Each resource counts by the square of the part that is left, in millionths.
    let distance = |pod: &Pod| -> i128 {
        let left = without(shortage, &[pod]);
        left.iter().map(|(name, left)| (i128::from(*left) * 1_000_000 / i128::from(shortage[name])).pow(2)).sum()
    };
    (0..candidates.len()).min_by_key(|index| {
        let pod = candidates[*index];
        (distance(pod), request(pod, "memory"), request(pod, "cpu"))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    fn pod(name: &str, class: &str, cpu: &str, priority: i64) -> Arc<Pod> {
        Arc::new(fixture(json!({
            "metadata": {"name": name},
            "spec": {"priority": priority, "containers": [{"resources": {"requests": {"cpu": cpu}}}]},
            "status": {"qosClass": class},
        })))
    }

    #[test]
    fn the_fewest_pods_of_the_lowest_classes_are_evicted() {
        let others = [
            pod("idle", "BestEffort", "0", 0),
            pod("small", "Burstable", "1", 0),
            pod("large", "Burstable", "2", 0),
            pod("guaranteed", "Guaranteed", "4", 0),
            pod("system", "Burstable", "1", 2_000_000_000),
        ];
        let victims = |cpu: &str, pods: &str| {
            let node = fixture(json!({"status": {"allocatable": {"cpu": "8", "pods": pods}}}));
            let critical = pod("critical", "Burstable", cpu, 2_000_000_000);
            let victims = select_victims(&critical, &others, &shortage(&critical, &node, &others));
            victims.iter().map(|victim| victim.name()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(victims("0", "5"), "idle");
        let by_request = ["1", "2", "3", "4", "5", "8"].map(|cpu| victims(cpu, "9"));
        assert_eq!(by_request, ["small", "large", "large small", "guaranteed", "guaranteed small", ""]);
    }
}
