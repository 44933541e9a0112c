//! The disruption controller (`pkg/controller/disruption/`): computes how many pods of a PodDisruptionBudget may be
//! evicted. The API server's eviction handler decrements that number and adds the pod to `status.disruptedPods`.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use api_client::{Delta, Key, Patch};
use api_types::{
    ApiObject, BuiltIn, IntOrString, Map, Str,
    apps::{Deployment, ReplicaSet, StatefulSet},
    core::{Pod, PodConditionType, ReplicationController},
    meta::{Condition, ConditionStatus, LabelSelector, OwnerReference},
    policy::{PodDisruptionBudget, PodDisruptionBudgetStatus},
};
use serde_json::json;
use time::{Duration, OffsetDateTime};

use crate::{
    objects::{
        int_or_percent::{Round, scaled_value},
        label_index::{self, Selecting},
        scale::{self, MappingError},
        selectors,
        status::{count, until},
    },
    runner::{Controller, Event, Plan, Planned, Stop, View, Watch, Write},
};

/// A pod that still exists this long after its eviction or its `DisruptionTarget` condition was not disrupted.
const DELETION_TIMEOUT: Duration = Duration::seconds(120);
/// Distinguishes the keys of pods from those of budgets. No name contains a slash.
const POD_KEY_PREFIX: &str = "pod/";
const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";

pub struct Disruption;

/// Why the expected number of pods is unknown.
#[derive(Debug, thiserror::Error)]
enum ExpectedCountError {
    #[error("found no controllers for pod \"{0}\"")]
    NoController(Str),
    #[error(transparent)]
    Mapping(MappingError),
    #[error("{resource} does not implement the scale subresource")]
    NoScale { resource: String, source: Arc<api_client::Error> },
}

struct ExpectedCount {
    pods: i32,
    desired_healthy: i32,
}

/// A controller's uid and its desired number of replicas.
type ControllerAndScale = (Str, i32);

impl Selecting for PodDisruptionBudget {
    fn selector(&self) -> schema::LabelSelector {
        selectors::parse(self.spec.selector.as_deref())
    }
}

impl Controller for Disruption {
    fn watches(&self) -> Vec<Watch> {
        vec![
            Watch::each::<PodDisruptionBudget>(),
            Watch::new(pod_changed),
            Watch::cache_only::<Deployment>(),
            Watch::cache_only::<ReplicaSet>(),
            Watch::cache_only::<ReplicationController>(),
            Watch::cache_only::<StatefulSet>(),
        ]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        if let Some(name) = key.name.strip_prefix(POD_KEY_PREFIX) {
            return Ok(view.get::<Pod>(&key.namespace, name).map_or(plan, |pod| reset_stale_condition(&pod, now)));
        }
        let Some(budget) = view.by_key::<PodDisruptionBudget>(key) else { return Ok(plan) };
        let budget = &*budget;
        let pods = label_index::select::<Pod>(view, &key.namespace, &budget.selector());
        if pods.is_empty() {
            plan.events.push(Event::normal(budget, "NoPods", "No matching pods found"));
        }
        let status = match expected_count(budget, &pods, view, &mut plan)? {
            Ok(expected) => compute_status(budget, &pods, &expected, &mut plan, now),
            Err(error) => {
                let message = format!("Failed to calculate the number of expected pods: {error}");
                plan.events.push(Event::warning(budget, "CalculateExpectedPodCountFailed", message));
                let mut status = PodDisruptionBudgetStatus { disruptions_allowed: 0, ..budget.status.clone() };
                set_condition(&mut status, "SyncFailed", &error.to_string(), now);
                status
            }
        };
        if status != budget.status {
            plan.write(Write::update_status(PodDisruptionBudget { status, ..budget.clone() }));
        }
        Ok(plan)
    }
}

fn pod_changed(delta: &Delta<Pod>, view: &View) -> Vec<Key> {
    let pod = delta.object();
    let budgets = |pod: &Pod| label_index::selecting::<PodDisruptionBudget>(view, pod.namespace(), pod.labels());
    let mut keys = budgets(pod);
    keys.extend(delta.old.as_deref().filter(|old| old.labels() != pod.labels()).into_iter().flat_map(budgets));
    if delta.new.as_deref().and_then(disruption_target_since).is_some() {
        keys.push(Key::new(pod.namespace(), format!("{POD_KEY_PREFIX}{}", pod.name())));
    }
    keys
}

/// When a pod that is not terminating got its `DisruptionTarget` condition.
fn disruption_target_since(pod: &Pod) -> Option<OffsetDateTime> {
    let target = pod.status.conditions.find(PodConditionType::DisruptionTarget)?;
    let is_terminating = pod.is_deleted() || pod.is_terminal() || target.reason == "TerminationByKubelet";
    (target.status == ConditionStatus::True && !is_terminating).then_some(target.last_transition_time?.datetime())
}

/// Sets `DisruptionTarget` to `False` if the pod's deletion never followed (upstream's `syncStalePodDisruption`).
fn reset_stale_condition(pod: &Pod, now: OffsetDateTime) -> Plan {
    let mut plan = Plan::none();
    let Some(since) = disruption_target_since(pod) else { return plan };
    if let Some(left) = until(since + DELETION_TIMEOUT, now) {
        plan.requeue_after(left);
        return plan;
    }
    let condition = json!({
        "type": PodConditionType::DisruptionTarget.as_str(),
        "status": ConditionStatus::False.as_str(),
        "lastTransitionTime": schema::time::format(now),
        "observedGeneration": pod.metadata.generation,
        "reason": null,
        "message": null,
    });
    Write::patch_status(pod, Patch::Strategic(json!({"status": {"conditions": [condition]}}))).into()
}

/// Upstream's `getExpectedPodCount`.
fn expected_count(
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
    view: &View,
    plan: &mut Plan,
) -> Result<Result<ExpectedCount, ExpectedCountError>, Stop> {
    let max_unavailable = budget.spec.max_unavailable.as_ref();
    let min_available = budget.spec.min_available.as_ref();
    match (max_unavailable, min_available) {
        (None, None) => return Ok(Ok(ExpectedCount { pods: 0, desired_healthy: 0 })),
        (None, Some(IntOrString::Int(min))) => {
            return Ok(Ok(ExpectedCount { pods: count(pods.len()), desired_healthy: *min }));
        }
        _ => {}
    }
    let mut scales = BTreeMap::new();
    let mut seen = HashSet::new();
    for pod in pods {
        let Some(owner) = pod.controller().filter(|owner| seen.insert(&owner.uid)) else { continue };
        match controller_scale(owner, pod.namespace(), view)? {
            Ok(Some((uid, replicas))) => scales.insert(uid, replicas),
            Ok(None) => return Ok(Err(ExpectedCountError::NoController(pod.metadata.name.clone()))),
            Err(error) => return Ok(Err(error)),
        };
    }
    if pods.iter().any(|pod| pod.controller().is_none()) {
        let selector = go_string(&budget.spec.selector.clone().unwrap_or_default());
        let message = format!(
            "Pods selected by this PodDisruptionBudget (selector: {selector}) were found to be unmanaged. As a result, \
             the status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account \
             for these pods please set \".spec.minAvailable\" field of the PDB to an integer value."
        );
        plan.events.push(Event::warning(budget, "UnmanagedPods", message));
    }
    let pods = scales.into_values().fold(0, i32::saturating_add);
    let desired_healthy = match max_unavailable {
        Some(_) => (pods - scaled_value(max_unavailable, pods, Round::Up)).max(0),
        None => scaled_value(min_available, pods, Round::Up),
    };
    Ok(Ok(ExpectedCount { pods, desired_healthy }))
}

/// The scale of a pod's controller. For a Deployment's ReplicaSet, that of the Deployment.
fn controller_scale(
    owner: &OwnerReference,
    namespace: &str,
    view: &View,
) -> Result<Result<Option<ControllerAndScale>, ExpectedCountError>, Stop> {
    fn get<K: BuiltIn>(owner: &OwnerReference, namespace: &str, view: &View) -> Option<Arc<K>> {
        view.get::<K>(namespace, &owner.name).filter(|object| owner.uid == object.uid())
    }
    let with_uid = |owner: &OwnerReference, replicas: Option<i32>| (owner.uid.clone(), replicas.unwrap_or(1));
    Ok(Ok(match owner.kind.as_str() {
        _ if owner.is::<ReplicaSet>() => get::<ReplicaSet>(owner, namespace, view).and_then(|set| {
            match set.controller().filter(|owner| owner.is::<Deployment>()) {
                Some(owner) => get::<Deployment>(owner, namespace, view).map(|one| with_uid(owner, one.spec.replicas)),
                None => Some(with_uid(owner, set.spec.replicas)),
            }
        }),
        _ if owner.is::<StatefulSet>() => {
            get::<StatefulSet>(owner, namespace, view).map(|set| with_uid(owner, set.spec.replicas))
        }
        _ if owner.is::<ReplicationController>() => {
            get::<ReplicationController>(owner, namespace, view).map(|one| with_uid(owner, one.spec.replicas))
        }
        kind => {
            let resource = match scale::resource(view, &owner.api_version, kind)? {
                Ok(resource) => resource,
                Err(error) => return Ok(Err(ExpectedCountError::Mapping(error))),
            };
            match scale::get(view, &resource, namespace, &owner.name)? {
                Ok(scale) => (owner.uid == scale.uid()).then(|| with_uid(owner, Some(scale.spec.replicas))),
                Err(source) => {
                    return Ok(Err(ExpectedCountError::NoScale { resource: scale::qualified_name(&resource), source }));
                }
            }
        }
    }))
}

fn compute_status(
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
    expected: &ExpectedCount,
    plan: &mut Plan,
    now: OffsetDateTime,
) -> PodDisruptionBudgetStatus {
    let mut disrupted_pods = Map::new();
    let mut current_healthy = 0;
    for pod in pods.iter().filter(|pod| !pod.is_deleted()) {
        if let Some(evicted_at) = budget.status.disrupted_pods.get(pod.name()) {
            if let Some(left) = until(evicted_at.datetime() + DELETION_TIMEOUT, now) {
                plan.requeue_after(left);
                disrupted_pods.insert(&pod.metadata.name, *evicted_at);
                continue;
            }
            // Upstream's message has the namespace twice.
            let message = format!("Pod was expected by PDB {0}/{0} to be deleted but it wasn't", budget.namespace());
            plan.events.push(Event::warning(&**pod, "NotDeleted", message));
        }
        current_healthy += i32::from(pod.is_ready());
    }
    let disruptions_allowed = if expected.pods > 0 { (current_healthy - expected.desired_healthy).max(0) } else { 0 };
    let mut status = PodDisruptionBudgetStatus {
        observed_generation: budget.metadata.generation,
        disrupted_pods,
        disruptions_allowed,
        current_healthy,
        desired_healthy: expected.desired_healthy,
        expected_pods: expected.pods,
        ..budget.status.clone()
    };
    set_condition(&mut status, if disruptions_allowed > 0 { "SufficientPods" } else { "InsufficientPods" }, "", now);
    status
}

/// Sets `DisruptionAllowed` from `disruptionsAllowed`.
fn set_condition(status: &mut PodDisruptionBudgetStatus, reason: &str, message: &str, now: OffsetDateTime) {
    let is_allowed = ConditionStatus::from(status.disruptions_allowed > 0);
    let base = match status.conditions.find(DISRUPTION_ALLOWED) {
        Some(current) if current.status == is_allowed => current.clone(),
        _ => Condition { last_transition_time: Some(now.into()), ..Condition::default() },
    };
    status.conditions.set(Condition {
        type_: DISRUPTION_ALLOWED.into(),
        status: is_allowed,
        observed_generation: status.observed_generation,
        reason: reason.into(),
        message: message.into(),
        ..base
    });
}

/// Formats a selector as Go's generated `String` method does, for upstream's event message.
fn go_string(selector: &LabelSelector) -> String {
    let labels: String = selector.match_labels.iter().map(|(key, value)| format!("{key}: {value},")).collect();
    let expressions = selector.match_expressions.iter().map(|expression| {
        let key = &expression.key;
        let operator = &expression.operator;
        let values = expression.values.join(" ");
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{values}],}},")
    });
    let expressions: String = expressions.collect();
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},\
         MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}"
    )
}

#[cfg(test)]
mod tests {
    use api_types::Json;

    use super::*;

    #[test]
    fn selectors_are_formatted_as_in_go() {
        let expression = json!({"key": "a", "operator": "In", "values": ["x", "y"]});
        let selector = json!({"matchLabels": {"app": "alone"}, "matchExpressions": [expression]});
        let expected = "&LabelSelector{MatchLabels:map[string]string{app: alone,},MatchExpressions:\
                        []LabelSelectorRequirement{LabelSelectorRequirement{Key:a,Operator:In,Values:[x y],},},}";
        assert_eq!(go_string(&LabelSelector::from_json(&selector).unwrap()), expected);
    }

    #[test]
    fn a_custom_controller_with_the_kind_of_a_built_in_one_is_looked_up_by_discovery() {
        let set = StatefulSet::from_json(&json!({"metadata": {"name": "a", "uid": "1"}})).unwrap();
        let owner = set.controller_reference();
        let view = View::fixed().with(set);
        assert!(matches!(controller_scale(&owner, "", &view), Ok(Ok(Some(_)))));
        let custom = OwnerReference { api_version: "apps.example.com/v1".into(), uid: "2".into(), ..owner };
        assert!(matches!(controller_scale(&custom, "", &view), Err(Stop::Read(_))));
    }

    #[test]
    fn an_evicted_pod_is_not_healthy_until_the_deletion_timeout() {
        let evicted_at = "2026-01-01T12:00:00Z";
        let budget = json!({"status": {"disruptedPods": {"web": evicted_at}}});
        let budget = PodDisruptionBudget::from_json(&budget).unwrap();
        let pod = json!({"metadata": {"name": "web"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let pods = [Arc::new(Pod::from_json(&pod).unwrap())];
        let after = |seconds| {
            let now = schema::time::parse(evicted_at).unwrap() + Duration::seconds(seconds);
            let expected = ExpectedCount { pods: 1, desired_healthy: 0 };
            let status = compute_status(&budget, &pods, &expected, &mut Plan::none(), now);
            (status.disrupted_pods.len(), status.disruptions_allowed)
        };
        assert_eq!((after(119), after(120)), ((1, 0), (0, 1)));
    }
}
