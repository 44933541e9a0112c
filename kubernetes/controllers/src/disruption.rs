//! How many pods of a PodDisruptionBudget may be evicted now (`pkg/controller/disruption/`). The API server takes from
//! that number and notes whom it took; here it is only counted again.

use std::{collections::BTreeMap, sync::Arc};

use api_client::{
    Key, Patch,
    resource::{DEPLOYMENTS, POD_DISRUPTION_BUDGETS, PODS, REPLICA_SETS, REPLICATION_CONTROLLERS, STATEFUL_SETS},
};
use schema::{
    Object, ObjectExt,
    time::{Time, format, parse},
};
use serde_json::{Map, Value, json};
use time::Duration as Span;

use crate::{
    Controller, Event, Plan, Planned, Stop, View, Watch, Write, claims, pods, scale,
    share::{Round, replicas, share},
    status::{time_at, until},
};

/// A pod that the API server took, and that is still there after this time, counts again.
const EVICTION_MAX: Span = Span::seconds(120);
/// Keys of pods, beside those of budgets: no name has a slash.
const POD: &str = "pod/";

pub struct Disruption;

impl Controller for Disruption {
    fn watches(&self) -> Vec<Watch> {
        let pods = Watch::new(&PODS, |change, view| {
            let object = change.object();
            let budgets = view.list(&POD_DISRUPTION_BUDGETS, object.namespace());
            let selected = |budget: &&Arc<Object>| {
                let selector = claims::selector(budget);
                [&change.old, &change.new].into_iter().flatten().any(|pod| selector.matches(pod))
            };
            let mut keys: Vec<_> = budgets.iter().filter(selected).map(|budget| Key::of(budget)).collect();
            if change.new.as_deref().is_some_and(|pod| stale_target(pod).is_some()) {
                keys.push(Key::new(object.namespace(), format!("{POD}{}", object.name())));
            }
            keys
        });
        let owners = [&DEPLOYMENTS, &REPLICA_SETS, &REPLICATION_CONTROLLERS, &STATEFUL_SETS];
        [Watch::each(&POD_DISRUPTION_BUDGETS), pods].into_iter().chain(owners.map(Watch::silent)).collect()
    }

    fn plan(&self, key: &Key, view: &dyn View, now: Time) -> Planned {
        if let Some(name) = key.name.strip_prefix(POD) {
            return Ok(spare(view.get(&PODS, &key.namespace, name), now));
        }
        let Some(budget) = view.get(&POD_DISRUPTION_BUDGETS, &key.namespace, &key.name) else {
            return Ok(Plan::none());
        };
        let selector = claims::selector(&budget);
        let mut pods = view.list(&PODS, &key.namespace);
        pods.retain(|pod| selector.matches(pod));
        let mut plan = Plan::none();
        if pods.is_empty() {
            plan.events.push(Event::normal(&budget, "NoPods", "No matching pods found"));
        }
        let status = match expected(&budget, &pods, view, &mut plan)? {
            Ok((expected, desired)) => count(&budget, &pods, expected, desired, &mut plan, now),
            Err(error) => {
                let text = format!("Failed to calculate the number of expected pods: {error}");
                plan.events.push(Event::warning(&budget, "CalculateExpectedPodCountFailed", text));
                let mut status = budget["status"].clone();
                status["disruptionsAllowed"] = 0.into();
                let generation = status["observedGeneration"].clone();
                set_condition(&mut status, "False", "SyncFailed", &error, &generation, now);
                status
            }
        };
        if status != budget["status"] {
            let mut budget = (*budget).clone();
            budget["status"] = status;
            plan.write(Write::update_status(&POD_DISRUPTION_BUDGETS, budget));
        }
        Ok(plan)
    }
}

/// When a pod was marked to be disrupted, if nobody ended it.
fn stale_target(pod: &Object) -> Option<Time> {
    let target = pod.condition("DisruptionTarget").filter(|target| target["status"] == "True")?;
    let is_over = pod.is_deleted() || pods::is_finished(pod) || target["reason"] == "TerminationByKubelet";
    if is_over { None } else { time_at(target, "/lastTransitionTime") }
}

/// Takes the mark off a pod that lives on.
fn spare(pod: Option<Arc<Object>>, now: Time) -> Plan {
    let Some((pod, since)) = pod.and_then(|pod| stale_target(&pod).map(|since| (pod, since))) else {
        return Plan::none();
    };
    if let Some(left) = until(since + EVICTION_MAX, now) {
        return Plan { again: Some(left), ..Plan::default() };
    }
    let condition = json!({"type": "DisruptionTarget", "status": "False", "lastTransitionTime": format(now), "reason": null, "message": null});
    let patch = json!({"status": {"conditions": [condition]}});
    Write::patch_status(&PODS, &pod, Patch::Strategic(patch)).into()
}

type Numbers = Result<(i64, i64), String>;

/// How many pods there should be, and how many of them healthy.
fn expected(budget: &Arc<Object>, pods: &[Arc<Object>], view: &dyn View, plan: &mut Plan) -> Result<Numbers, Stop> {
    let all = i64::try_from(pods.len()).unwrap_or(i64::MAX);
    let has_max = !budget["spec"]["maxUnavailable"].is_null();
    if !has_max && !budget["spec"]["minAvailable"].is_string() {
        let min = budget.int("/spec/minAvailable");
        return Ok(Ok((if min.is_some() { all } else { 0 }, min.unwrap_or(0))));
    }
    let mut wanted: BTreeMap<String, i64> = BTreeMap::new();
    let mut is_any_alone = false;
    for pod in pods {
        let Some(owner) = pod.controller() else {
            is_any_alone = true;
            continue;
        };
        match owner_size(owner, pod.namespace(), view)? {
            Ok(Some((uid, size))) => drop(wanted.insert(uid, size)),
            Ok(None) => return Ok(Err(format!("found no controllers for pod \"{}\"", pod.name()))),
            Err(error) => return Ok(Err(error)),
        }
    }
    if is_any_alone {
        let selector = go_text(&budget["spec"]["selector"]);
        let text = format!(
            "Pods selected by this PodDisruptionBudget (selector: {selector}) were found to be unmanaged. As a result, \
             the status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account \
             for these pods please set \".spec.minAvailable\" field of the PDB to an integer value."
        );
        plan.events.push(Event::warning(budget, "UnmanagedPods", text));
    }
    let expected = wanted.values().sum();
    let desired = if has_max {
        (expected - share(budget, "/spec/maxUnavailable", expected, Round::Up)).max(0)
    } else {
        share(budget, "/spec/minAvailable", expected, Round::Up)
    };
    Ok(Ok((expected, desired)))
}

/// The uid and size of what decides how many pods there are: the Deployment rather than its ReplicaSet.
fn owner_size(owner: &Value, ns: &str, view: &dyn View) -> Result<Result<Option<(String, i64)>, String>, Stop> {
    let same =
        |owner: &Value, object: Option<Arc<Object>>| object.filter(|object| owner["uid"] == object["metadata"]["uid"]);
    let size = |object: Arc<Object>| (object.uid().to_owned(), replicas(&object));
    let name = owner.text("/name");
    Ok(Ok(match owner.text("/kind") {
        "ReplicaSet" => {
            let Some(set) = same(owner, view.get(&REPLICA_SETS, ns, name)) else { return Ok(Ok(None)) };
            match set.controller().filter(|owner| owner["kind"] == "Deployment") {
                Some(owner) => same(owner, view.get(&DEPLOYMENTS, ns, owner.text("/name"))).map(size),
                None => Some(size(set)),
            }
        }
        "StatefulSet" => same(owner, view.get(&STATEFUL_SETS, ns, name)).map(size),
        "ReplicationController" => same(owner, view.get(&REPLICATION_CONTROLLERS, ns, name)).map(size),
        kind => {
            let resource = match scale::resource(view, owner.text("/apiVersion"), kind)? {
                Ok(resource) => resource,
                Err(error) => return Ok(Err(error)),
            };
            match scale::get(view, &resource, ns, name)? {
                Ok(scale) if scale.uid() != owner.text("/uid") => None,
                Ok(scale) => Some((scale.uid().to_owned(), scale.int("/spec/replicas").unwrap_or(0))),
                Err(_) => {
                    let group = if resource.group.is_empty() { String::new() } else { format!(".{}", resource.group) };
                    return Ok(Err(format!("{}{group} does not implement the scale subresource", resource.plural)));
                }
            }
        }
    }))
}

fn count(budget: &Object, pods: &[Arc<Object>], expected: i64, desired: i64, plan: &mut Plan, now: Time) -> Value {
    let mut disrupted = Map::new();
    for pod in pods.iter().filter(|pod| !pod.is_deleted()) {
        let taken = budget["status"]["disruptedPods"][pod.name()].as_str();
        let Some((taken, at)) = taken.and_then(|taken| Some((taken, parse(taken)?))) else { continue };
        match until(at + EVICTION_MAX, now) {
            Some(left) => {
                plan.again_in(left);
                disrupted.insert(pod.name().to_owned(), taken.into());
            }
            None => {
                let (namespace, text) = (budget.namespace(), "to be deleted but it wasn't");
                let text = format!("Pod was expected by PDB {namespace}/{namespace} {text}");
                plan.events.push(Event::warning(pod, "NotDeleted", text));
            }
        }
    }
    let is_healthy =
        |pod: &&Arc<Object>| !pod.is_deleted() && !disrupted.contains_key(pod.name()) && pods::is_ready(pod);
    let healthy = i64::try_from(pods.iter().filter(is_healthy).count()).unwrap_or(i64::MAX);
    let allowed = if expected > 0 { (healthy - desired).max(0) } else { 0 };
    let generation = &budget["metadata"]["generation"];
    let mut status = json!({
        "observedGeneration": generation,
        "disruptionsAllowed": allowed,
        "currentHealthy": healthy,
        "desiredHealthy": desired,
        "expectedPods": expected,
    });
    if !disrupted.is_empty() {
        status["disruptedPods"] = disrupted.into();
    }
    if let Some(conditions) = budget.pointer("/status/conditions") {
        status["conditions"] = conditions.clone();
    }
    let (is, reason) = if allowed > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
    set_condition(&mut status, is, reason, "", generation, now);
    status
}

fn set_condition(status: &mut Value, is: &str, reason: &str, message: &str, generation: &Value, now: Time) {
    const KIND: &str = "DisruptionAllowed";
    let there = crate::status::condition_of(status, KIND).filter(|there| there["status"] == is);
    let since = there.map_or_else(|| format(now).into(), |there| there["lastTransitionTime"].clone());
    let next = json!({
        "type": KIND,
        "status": is,
        "observedGeneration": generation,
        "lastTransitionTime": since,
        "reason": reason,
        "message": message,
    });
    match status["conditions"].as_array_mut() {
        None => status["conditions"] = json!([next]),
        Some(conditions) => match conditions.iter_mut().find(|condition| condition["type"] == KIND) {
            Some(there) => *there = next,
            None => conditions.push(next),
        },
    }
}

/// A selector as events show it.
fn go_text(selector: &Value) -> String {
    let labels = selector.map("/matchLabels").into_iter().flatten();
    let labels: String = labels.map(|(label, value)| format!("{label}: {},", value.as_str().unwrap_or(""))).collect();
    let expressions = selector.items("/matchExpressions").iter().map(|expression| {
        let values: Vec<_> = expression.items("/values").iter().filter_map(Value::as_str).collect();
        let (key, operator, values) = (expression.text("/key"), expression.text("/operator"), values.join(" "));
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
    use super::*;

    #[test]
    fn selectors_are_shown_as_in_go() {
        let selector = json!({"matchLabels": {"app": "alone"}, "matchExpressions": [{"key": "a", "operator": "In", "values": ["x", "y"]}]});
        let expected = "&LabelSelector{MatchLabels:map[string]string{app: alone,},MatchExpressions:\
                        []LabelSelectorRequirement{LabelSelectorRequirement{Key:a,Operator:In,Values:[x y],},},}";
        assert_eq!(go_text(&selector), expected);
    }
}
