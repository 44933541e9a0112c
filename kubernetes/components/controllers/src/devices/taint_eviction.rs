//! The device taint eviction controller (`devicetainteviction/`): deletes a pod that uses a device with a `NoExecute`
//! taint which its claim does not tolerate, or whose `tolerationSeconds` have passed since the taint was added.
//!
//! Pods and DeviceTaintRules share one work queue. The key of a rule has no namespace.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use api_client::{Delta, Key};
use api_types::{
    ApiObject, Str,
    core::{Pod, PodStatus},
    resource::{DeviceTaintRule, ResourceClaim, ResourceSlice},
};
use parking_lot::Mutex;
use resource_claims::claims_of;
use time::OffsetDateTime;

use super::{
    rule_status,
    taints::{
        claims_of_pool, consumers, devices_in_use, evicting_rules, evicts, published_taints, selected_claims, time_left,
    },
};
use crate::{
    nodes::{disruption_target, patch_pod_status},
    runner::{Controller, Event, Plan, Planned, View, Watch, Write},
};

const EVENT_REASON: &str = "DeviceTaintManagerEviction";
/// `tolerationSeconds` can be longer than a timer can run.
const MAX_REQUEUE_DELAY: Duration = Duration::from_secs(86_400);

/// The number of pods that each rule has evicted since the controller started, by the rule's uid.
type EvictedPods = Arc<Mutex<HashMap<Str, usize>>>;

pub struct DeviceTaintEviction {
    applies_rules: bool,
    evicted: EvictedPods,
}

/// An eviction that is due or scheduled. It is the state of its pod's key.
struct Eviction {
    pod_uid: Str,
    time_left: Duration,
    /// The name and uid of each rule that calls for it.
    rules: BTreeSet<(Str, Str)>,
}

impl Controller for DeviceTaintEviction {
    fn watches(&self) -> Vec<Watch> {
        let pods = Watch::new(|delta: &Delta<Pod>, _: &View| {
            claims_of(delta.object()).next().map(|_| delta.key()).into_iter().collect()
        });
        let claims = Watch::new(|delta: &Delta<ResourceClaim>, _: &View| delta.states().flat_map(consumers).collect());
        let mut watches = vec![pods, claims, Watch::new(slice_changed)];
        if self.applies_rules {
            let evicted = self.evicted.clone();
            // An API server of an earlier version does not serve the rules.
            let rules =
                Watch::new(move |delta: &Delta<DeviceTaintRule>, view: &View| rule_changed(delta, view, &evicted));
            watches.push(rules.optional());
        }
        watches
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        if !key.namespace.is_empty() {
            return Ok(self.plan_pod(key, view, now));
        }
        let Some(rule) = view.by_key::<DeviceTaintRule>(key) else { return Ok(Plan::none()) };
        let evicted = self.evicted.lock().get(rule.uid()).copied().unwrap_or(0);
        Ok(rule_status::plan(&rule, evicted, view, now))
    }

    fn workers(&self) -> usize {
        8
    }
}

impl DeviceTaintEviction {
    pub fn new(applies_rules: bool) -> Self {
        Self { applies_rules, evicted: EvictedPods::default() }
    }

    fn plan_pod(&self, key: &Key, view: &View, now: OffsetDateTime) -> Plan {
        let pod = view.by_key::<Pod>(key).filter(|pod| !pod.is_deleted());
        let eviction = pod.as_ref().and_then(|pod| self.eviction_of(pod, view, now));
        let previous = view.state::<Eviction>();
        // A deleted pod is synced once more, after its eviction was counted. That sync updates its rules' conditions.
        let mut plan = Plan::enqueuing(changed_rules(previous, eviction.as_ref()));
        let Some(pod) = pod.as_deref() else { return plan };
        let Some(eviction) = eviction else {
            if previous.is_some_and(|previous| previous.pod_uid == pod.uid() && !previous.time_left.is_zero()) {
                plan.events.push(Event::normal(pod, EVENT_REASON, "Cancelling deletion"));
            }
            return plan;
        };
        if eviction.time_left.is_zero() {
            self.evict(pod, &eviction, now, &mut plan);
        } else {
            plan.requeue_after(eviction.time_left.min(MAX_REQUEUE_DELAY));
        }
        plan.set_state(eviction);
        plan
    }

    /// `None` if the pod may stay forever.
    fn eviction_of(&self, pod: &Pod, view: &View, now: OffsetDateTime) -> Option<Eviction> {
        let mut times_left = Vec::new();
        let mut rules = BTreeSet::new();
        for device in &devices_in_use(pod, view) {
            times_left.extend(published_taints(device, view).iter().filter_map(|taint| time_left(device, taint, now)));
            for rule in if self.applies_rules { evicting_rules(device, view) } else { Vec::new() } {
                let Some(left) = time_left(device, &rule.spec.taint, now) else { continue };
                times_left.push(left);
                rules.insert((rule.metadata.name.clone(), rule.metadata.uid.clone()));
            }
        }
        Some(Eviction { pod_uid: pod.metadata.uid.clone(), time_left: times_left.into_iter().min()?, rules })
    }

    fn evict(&self, pod: &Pod, eviction: &Eviction, now: OffsetDateTime, plan: &mut Plan) {
        let message = "Device Taint manager: deleting due to NoExecute taint";
        let conditions = [disruption_target("DeletionByDeviceTaintManager", message, now)].into();
        plan.events.push(Event::normal(pod, EVENT_REASON, "Marking for deletion"));
        plan.write(patch_pod_status(pod, &PodStatus { conditions, ..PodStatus::default() }));
        plan.write(Write::delete(pod));
        let evicted = self.evicted.clone();
        let rules = eviction.rules.clone();
        plan.then(move |outcome| {
            for (_, uid) in rules {
                *evicted.lock().entry(uid).or_default() += outcome.deleted;
            }
            Vec::new()
        });
    }
}

/// The keys of the rules that have gained or lost a pod to evict.
fn changed_rules(previous: Option<&Eviction>, next: Option<&Eviction>) -> Vec<Key> {
    if previous.map(|previous| (&previous.pod_uid, &previous.rules)) == next.map(|next| (&next.pod_uid, &next.rules)) {
        return Vec::new();
    }
    let rules = previous.into_iter().chain(next).flat_map(|eviction| &eviction.rules);
    rules.map(|(name, _)| Key::new("", name.as_str())).collect()
}

/// A slice without taints cannot bring an eviction closer, and a scheduled one is checked again when it is due.
fn slice_changed(delta: &Delta<ResourceSlice>, view: &View) -> Vec<Key> {
    if delta.states().flat_map(|slice| &slice.spec.devices).all(|device| device.taints.is_empty()) {
        return Vec::new();
    }
    let spec = &delta.object().spec;
    claims_of_pool(&spec.driver, &spec.pool.name, view).iter().flat_map(|claim| consumers(claim)).collect()
}

fn rule_changed(delta: &Delta<DeviceTaintRule>, view: &View, evicted: &EvictedPods) -> Vec<Key> {
    if let Some(old) = &delta.old {
        match delta.new.as_ref().filter(|new| new.uid() == old.uid()) {
            Some(new) if new.spec == old.spec => return Vec::new(),
            Some(_) => {}
            None => {
                evicted.lock().remove(old.uid());
            }
        }
    }
    let claims = delta.states().filter(|rule| evicts(rule)).flat_map(|rule| selected_claims(rule, view));
    std::iter::once(delta.key()).chain(claims.flat_map(|claim| consumers(&claim))).collect()
}
