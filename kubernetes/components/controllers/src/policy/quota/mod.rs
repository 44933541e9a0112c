//! Recalculates the usage of ResourceQuotas (`resourcequota/resource_quota_controller.go`). Admission only adds to the
//! usage; this controller lowers it again when objects are deleted or use less.

mod usage;

use std::{sync::Arc, time::Duration};

use api_client::{
    Delta, Key, Resource,
    resource::{
        CONFIG_MAPS, CRON_JOBS, DEPLOYMENTS, JOBS, REPLICA_SETS, REPLICATION_CONTROLLERS, RESOURCE_QUOTAS, SECRETS,
        STATEFUL_SETS,
    },
};
use api_types::{
    BuiltIn, Json, Str,
    core::{PersistentVolumeClaim, Pod, ResourceQuota, Service},
    resource::{DeviceClass, ResourceClaim},
};
use schema::quota::{Amounts, Kind as Evaluator, Usage as ObjectUsage};
use serde_json::Value;
use time::OffsetDateTime;

use crate::{
    objects::discovery::ListErrors,
    runner::{Controller, Plan, Planned, View, Watch, Write},
};
use usage::Usage;

/// The period of full recalculations, which find the changes that no event reports.
const RESYNC_PERIOD: Duration = Duration::from_secs(300);
/// The same for a quota that limits resources without an informer.
const UNWATCHED_RESYNC_PERIOD: Duration = Duration::from_secs(30);
/// When a lowered usage is counted again. It may have lacked objects that admission has charged and that the informers
/// did not show yet, and their arrival queues nothing.
const RECOUNT_DELAY: Duration = Duration::from_secs(5);

/// The watched resources that have only an object count quota, for which their metadata is enough.
const COUNTED: [&Resource; 8] =
    [&CONFIG_MAPS, &SECRETS, &REPLICATION_CONTROLLERS, &DEPLOYMENTS, &REPLICA_SETS, &STATEFUL_SETS, &JOBS, &CRON_JOBS];

pub struct ResourceQuotas;

impl Controller for ResourceQuotas {
    fn watches(&self) -> Vec<Watch> {
        let mut watches = vec![
            Watch::new(|delta: &Delta<ResourceQuota>, _: &View| match (&delta.old, &delta.new) {
                (Some(old), Some(new)) if is_only_charged(old, new) => Vec::new(),
                _ => vec![delta.key()],
            }),
            // The informer merges a waiting addition with later updates, so a pod may first appear as finished.
            replenish::<Pod>(Pod::is_terminal),
            replenish::<Service>(|_| false),
            replenish::<PersistentVolumeClaim>(|_| false),
            replenish::<ResourceClaim>(|_| false).optional(),
            // A class decides which extended resource its devices count as.
            Watch::new(|_: &Delta<DeviceClass>, view: &View| {
                let mut quotas = view.list::<ResourceQuota>("");
                quotas.retain(|quota| limits_extended_resources(quota));
                keys(&quotas)
            })
            .optional(),
        ];
        watches.extend(COUNTED.map(|resource| {
            Watch::metadata(resource, |delta, view| match delta.new {
                None => keys(&quotas_limiting(resource, delta.object().namespace(), view)),
                Some(_) => Vec::new(),
            })
        }));
        watches
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let Some(quota) = view.by_key::<ResourceQuota>(key) else { return Ok(Plan::none()) };
        let mut usage = Usage::new(&quota, now);
        usage.add_cached::<Pod>(view);
        usage.add_cached::<Service>(view);
        usage.add_cached::<PersistentVolumeClaim>(view);
        // Without `resource.k8s.io/v1`, claims are counted like any resource that has no informer.
        if view.has_synced::<ResourceClaim>() {
            usage.add_cached::<ResourceClaim>(view);
        }
        usage.add_devices_as_extended_resources(view);
        for resource in COUNTED.into_iter().chain([&RESOURCE_QUOTAS]) {
            usage.add(resource, || view.list_metadata(resource, &key.namespace).into_iter().map(|_| Value::Null));
        }
        let has_unwatched = usage.uncounted().next().is_some();
        let errors = if has_unwatched { usage.add_unwatched(view)? } else { ListErrors::default() };

        // A resource that could not be counted keeps its last usage. Without one, admission rejects all new objects.
        let last = |name: &Str| quota.status.used.get(name).filter(|_| !errors.is_empty()).cloned();
        let used = |name: &Str| usage.used.get(name.as_str()).map(|used| (*used).into()).or_else(|| last(name));
        let mut next = (*quota).clone();
        next.status.hard = quota.spec.hard.clone();
        next.status.used = quota.spec.hard.keys().filter_map(|name| Some((name, used(name)?))).collect();

        let mut plan = Plan::none();
        plan.set_state(usage.charges);
        plan.requeue_after(if has_unwatched { UNWATCHED_RESYNC_PERIOD } else { RESYNC_PERIOD });
        if next.status.used.iter().any(|(name, used)| quota.status.used.get(name).is_some_and(|last| **used < **last)) {
            plan.requeue_after(RECOUNT_DELAY);
        }
        if next.status != quota.status {
            plan.write(Write::update_status(next));
        }
        if !errors.is_empty() {
            plan.fail(errors);
        }
        Ok(plan)
    }
}

/// Admission charges a quota before the object is stored. A recalculation at that moment would undo the charge.
fn is_only_charged(old: &ResourceQuota, new: &ResourceQuota) -> bool {
    old.spec == new.spec && new.spec.hard == new.status.hard
}

/// Queues the quotas that a change of an object affects (`quota/v1/install/update_filter.go`). No other quota may be
/// queued: a recalculation undoes the charges for objects that the informers do not show yet. `is_released` says
/// whether a new object already uses less than admission charged for it.
fn replenish<K: BuiltIn>(is_released: fn(&K) -> bool) -> Watch {
    let resource = Resource::of::<K>();
    Watch::new(move |delta: &Delta<K>, view: &View| {
        let mut quotas = quotas_limiting(&resource, delta.object().namespace(), view);
        match (&delta.old, &delta.new) {
            (None, Some(new)) if !is_released(new) => quotas.clear(),
            (Some(old), Some(new)) if !quotas.is_empty() => {
                // The time only decides whether a grace period has passed, which the resync finds out.
                let usage = |object: &K| evaluator(&resource).usage(&object.to_json(), OffsetDateTime::UNIX_EPOCH);
                let old = usage(old);
                let new = usage(new);
                quotas.retain(|quota| {
                    let json = quota.to_json();
                    charge(&old, quota, &json) != charge(&new, quota, &json)
                });
            }
            _ => {}
        }
        keys(&quotas)
    })
}

/// The quotas of a namespace that limit this resource.
fn quotas_limiting(resource: &Resource, namespace: &str, view: &View) -> Vec<Arc<ResourceQuota>> {
    let mut quotas = view.list::<ResourceQuota>(namespace);
    let evaluator = evaluator(resource);
    quotas.retain(|quota| {
        quota.spec.hard.keys().any(|name| evaluator.has(name))
            || evaluator == Evaluator::ResourceClaims && limits_extended_resources(quota)
    });
    quotas
}

fn limits_extended_resources(quota: &ResourceQuota) -> bool {
    quota.spec.hard.keys().any(|name| name.starts_with("requests.") && name.contains('/'))
}

fn keys(quotas: &[Arc<ResourceQuota>]) -> Vec<Key> {
    quotas.iter().map(|quota| Key::from_object(&**quota)).collect()
}

/// The part of an object's usage that counts against this quota.
fn charge(usage: &ObjectUsage, quota: &ResourceQuota, quota_json: &Value) -> Amounts {
    let mut amounts = if usage.is_of(quota_json) { usage.amounts.clone() } else { Amounts::new() };
    amounts.retain(|name, _| quota.spec.hard.get(name).is_some());
    amounts
}

fn evaluator(resource: &Resource) -> Evaluator {
    Evaluator::of(&resource.group, &resource.plural)
}

#[cfg(test)]
mod tests {
    use api_client::resource::SERVICE_ACCOUNTS;
    use api_types::{
        core::{PodPhase, Secret},
        meta::{APIGroupList, APIResourceList, PartialObjectMetadata},
    };
    use serde_json::json;

    use super::*;
    use crate::runner::Read;

    #[test]
    fn a_new_limit_triggers_a_recalculation_and_a_charge_does_not() {
        let quota = |limit: &str, used: &str| {
            let status = json!({"hard": {"pods": "1"}, "used": {"pods": used}});
            ResourceQuota::from_json(&json!({"spec": {"hard": {"pods": limit}}, "status": status})).unwrap()
        };
        assert!(is_only_charged(&quota("1", "0"), &quota("1", "1")));
        assert!(!is_only_charged(&quota("1", "0"), &quota("2", "0")));
    }

    fn quota(name: &str, spec: &Value) -> ResourceQuota {
        ResourceQuota::from_json(&json!({"metadata": {"namespace": "a", "name": name}, "spec": spec})).unwrap()
    }

    #[test]
    fn a_charge_that_a_recalculation_undoes_is_counted_again_soon() {
        let next_count = |used: &str| {
            let mut charged = quota("q", &json!({"hard": {"pods": "2"}}));
            charged.status.used.insert("pods", used.parse::<api_types::Quantity>().unwrap());
            let key = Key::from_object(&charged);
            let view = View::fixed().with(charged);
            ResourceQuotas.plan(&key, &view, OffsetDateTime::UNIX_EPOCH).ok().and_then(|plan| plan.requeue_after)
        };
        assert_eq!([next_count("0"), next_count("1")], [Some(RESYNC_PERIOD), Some(RECOUNT_DELAY)]);
    }

    #[test]
    fn a_kind_without_an_informer_is_counted_without_reading_its_objects() {
        let accounts =
            json!({"name": "serviceaccounts", "kind": "ServiceAccount", "namespaced": true, "verbs": ["list"]});
        let served = APIResourceList::from_json(&json!({"groupVersion": "v1", "resources": [accounts]})).unwrap();
        let view = View::fixed()
            .with(quota("q", &json!({"hard": {"count/serviceaccounts": "5"}})))
            .with_response(Read::path("/apis".into()), Ok(APIGroupList::default()))
            .with_response(Read::path("/api/v1".into()), Ok(served))
            .with_response(Read::metadata_list(&SERVICE_ACCOUNTS, "a"), Ok(vec![PartialObjectMetadata::default(); 3]));
        let plan = ResourceQuotas.plan(&Key::new("a", "q"), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
        let [crate::runner::Step::One(write)] = plan.steps.as_slice() else { panic!("one write is planned") };
        assert_eq!(
            write.object::<ResourceQuota>().unwrap().status.used.to_json(),
            json!({"count/serviceaccounts": "3"})
        );
    }

    fn pending_pod() -> Pod {
        let metadata = json!({"namespace": "a", "name": "p"});
        let spec = json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "300m"}}}]});
        Pod::from_json(&json!({"metadata": metadata, "spec": spec, "status": {"phase": "Pending"}})).unwrap()
    }

    /// The names of the quotas that a change queues.
    fn queued<K: BuiltIn>(old: Option<&K>, new: Option<&K>) -> Vec<String> {
        let view = View::fixed()
            .with(quota("cpu", &json!({"hard": {"cpu": "2"}})))
            .with(quota("pods", &json!({"hard": {"pods": "2"}})))
            .with(quota("secrets", &json!({"hard": {"secrets": "2"}})))
            .with(quota("terminating", &json!({"hard": {"pods": "2"}, "scopes": ["Terminating"]})));
        Watch::keys_for(&ResourceQuotas.watches(), old, new, &view).iter().map(|key| key.name.to_string()).collect()
    }

    #[test]
    fn a_recalculation_evaluates_only_the_pods_that_changed() {
        let limited = quota("q", &json!({"hard": {"cpu": "100"}}));
        let pod = |number: usize| {
            let mut pod = pending_pod();
            (pod.metadata.name, pod.metadata.uid) = (number.to_string().into(), number.to_string().into());
            pod
        };
        let view = |first: Pod| (1..50).map(pod).fold(View::fixed().with(limited.clone()).with(first), View::with);
        let plan = |view: &View| ResourceQuotas.plan(&Key::new("a", "q"), view, OffsetDateTime::UNIX_EPOCH).unwrap();
        let mut finished = pod(0);
        (finished.status.phase, finished.metadata.resource_version) = (PodPhase::Succeeded, "2".into());
        let later = view(finished).after(plan(&view(pod(0))));
        let second = plan(&later);
        let [crate::runner::Step::One(write)] = second.steps.as_slice() else { panic!("one write is planned") };
        assert_eq!(write.object::<ResourceQuota>().unwrap().status.used.to_json(), json!({"cpu": "14700m"}));
        assert_eq!(later.cost(), 50 + crate::runner::LIVE_OBJECT_COST);
    }

    #[test]
    fn binding_and_starting_a_pod_queue_nothing() {
        let pending = pending_pod();
        let mut bound = pending.clone();
        bound.spec.node_name = "n".into();
        let mut running = bound.clone();
        running.status.phase = PodPhase::Running;
        assert_eq!(queued(None, Some(&pending)), [""; 0]);
        assert_eq!(queued(Some(&pending), Some(&bound)), [""; 0]);
        assert_eq!(queued(Some(&bound), Some(&running)), [""; 0]);
    }

    #[test]
    fn an_update_queues_the_quotas_whose_usage_it_changes() {
        let pod = pending_pod();
        let mut finished = pod.clone();
        let mut with_deadline = pod.clone();
        let mut resized = pod.clone();
        finished.status.phase = PodPhase::Succeeded;
        with_deadline.spec.active_deadline_seconds = Some(5);
        let statuses = json!([{"name": "c", "resources": {"requests": {"cpu": "1"}}}]);
        resized.status.container_statuses = Json::from_json(&statuses).unwrap();
        assert_eq!(queued(Some(&pod), Some(&finished)), ["cpu", "pods"]);
        assert_eq!(queued(Some(&pod), Some(&with_deadline)), ["terminating"]);
        assert_eq!(queued(Some(&resized), Some(&pod)), ["cpu"]);
    }

    #[test]
    fn a_deletion_queues_only_the_quotas_that_limit_its_resource() {
        let secret = Secret::from_json(&json!({"metadata": {"namespace": "a", "name": "s"}})).unwrap();
        assert_eq!(queued(Some(&secret), None), ["secrets"]);
        assert_eq!(queued(Some(&pending_pod()), None), ["cpu", "pods", "terminating"]);
    }

    #[test]
    fn a_pod_that_is_first_seen_finished_releases_its_charge() {
        let mut pod = pending_pod();
        pod.status.phase = PodPhase::Failed;
        assert_eq!(queued(None, Some(&pod)), ["cpu", "pods", "terminating"]);
    }

    #[test]
    fn usage_is_summed_over_the_cached_objects_of_the_namespace() {
        let pod = |namespace: &str, name: &str, phase: &str| {
            let spec = json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "300m"}}}]});
            let metadata = json!({"namespace": namespace, "name": name});
            Pod::from_json(&json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}})).unwrap()
        };
        let hard = json!({"cpu": "2", "pods": "5", "resourcequotas": "1", "secrets": "1"});
        let quota = json!({"metadata": {"namespace": "a", "name": "q"}, "spec": {"hard": hard}});
        let view = View::fixed()
            .with(ResourceQuota::from_json(&quota).unwrap())
            .with(pod("a", "x", "Running"))
            .with(pod("a", "y", "Pending"))
            .with(pod("a", "z", "Failed"))
            .with(pod("b", "x", "Running"));
        let plan = ResourceQuotas.plan(&Key::new("a", "q"), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
        let [crate::runner::Step::One(write)] = plan.steps.as_slice() else { panic!("one write is planned") };
        let used = json!({"cpu": "600m", "pods": "2", "resourcequotas": "1", "secrets": "0"});
        assert_eq!(write.object::<ResourceQuota>().unwrap().status.to_json(), json!({"hard": hard, "used": used}));
    }
}
