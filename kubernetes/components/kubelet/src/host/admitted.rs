//! The pods whose requests and host ports count against the node, and the resizes that wait for room on it.

use std::{cmp::Reverse, collections::HashMap, sync::Arc};

use api_types::{
    ApiObject, Str,
    core::{Pod, PodQOSClass},
};
use parking_lot::Mutex;

type PodsByUid = HashMap<Str, Arc<Pod>>;

#[derive(Default)]
pub struct AdmittedPods(Mutex<State>);

#[derive(Default)]
struct State {
    pods: PodsByUid,
    /// The oldest first.
    resizes: Vec<Resize>,
}

struct Resize {
    desired: Arc<Pod>,
    is_accepted: bool,
}

impl Resize {
    /// The order of upstream's `sortPendingResizes`, after the resizes that are already being applied.
    fn rank(&self) -> (bool, Reverse<i32>, bool) {
        (!self.is_accepted, Reverse(self.desired.priority()), self.desired.qos_class() != PodQOSClass::Guaranteed)
    }
}

impl AdmittedPods {
    /// Adds the pod if `check` accepts it beside the other pods. The check runs under the lock, so that of two pods
    /// that fit only alone, exactly one is admitted.
    pub fn admit<E>(&self, pod: &Pod, check: impl FnOnce(&[Arc<Pod>]) -> Result<(), E>) -> Result<(), E> {
        let pods = &mut self.0.lock().pods;
        check(&all_except(pods, pod.uid()))?;
        pods.insert(pod.metadata.uid.clone(), Arc::new(pod.clone()));
        Ok(())
    }

    /// Adds a pod without a check: it is already running, or it has been resized.
    pub fn insert(&self, pod: &Pod) {
        self.0.lock().pods.insert(pod.metadata.uid.clone(), Arc::new(pod.clone()));
    }

    pub fn remove(&self, uid: &str) {
        let mut state = self.0.lock();
        state.pods.remove(uid);
        state.resizes.retain(|resize| resize.desired.uid() != uid);
    }

    /// Queues the pod's resize until [`Self::end_resize`], and checks it beside the other pods. Those whose resizes
    /// rank higher and fit count with their new size, so the order in which workers ask does not matter.
    pub(crate) fn admit_resize<E>(
        &self,
        pod: &Pod,
        check: impl Fn(&Pod, &[Arc<Pod>]) -> Result<(), E>,
    ) -> Result<(), E> {
        let State { pods, resizes } = &mut *self.0.lock();
        let resize = Resize { desired: Arc::new(pod.clone()), is_accepted: false };
        let own = resizes.iter().position(|queued| queued.desired.uid() == pod.uid()).unwrap_or(resizes.len());
        match resizes.get_mut(own) {
            Some(queued) => *queued = resize,
            None => resizes.push(resize),
        }
        let mut ranked: Vec<&Resize> = resizes.iter().collect();
        ranked.sort_by_key(|resize| resize.rank());
        let mut pods = pods.clone();
        for Resize { desired, is_accepted } in ranked.into_iter().take_while(|other| other.desired.uid() != pod.uid()) {
            if *is_accepted || check(desired, &all_except(&pods, desired.uid())).is_ok() {
                pods.insert(desired.metadata.uid.clone(), desired.clone());
            }
        }
        check(pod, &all_except(&pods, pod.uid()))?;
        resizes[own].is_accepted = true;
        Ok(())
    }

    /// Takes the pod's resize out of the queue. If it was there, returns the uids of the pods that should ask again.
    pub(crate) fn end_resize(&self, uid: &str) -> Vec<Str> {
        let resizes = &mut self.0.lock().resizes;
        let Some(own) = resizes.iter().position(|resize| resize.desired.uid() == uid) else { return Vec::new() };
        resizes.remove(own);
        resizes.iter().map(|resize| resize.desired.metadata.uid.clone()).collect()
    }

    pub fn others(&self, uid: &str) -> Vec<Arc<Pod>> {
        all_except(&self.0.lock().pods, uid)
    }
}

fn all_except(pods: &PodsByUid, uid: &str) -> Vec<Arc<Pod>> {
    pods.values().filter(|pod| pod.uid() != uid).cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::{fixture, resources::pod_request};

    fn pod(name: &str, cpu: &str) -> Pod {
        let requests = json!({"cpu": cpu, "memory": "1Mi"});
        let limits = if name == "guaranteed" { requests.clone() } else { json!({}) };
        let container = json!({"name": "c", "resources": {"requests": requests, "limits": limits}});
        let spec = json!({"priority": i32::from(name == "important"), "containers": [container]});
        fixture(json!({"metadata": {"uid": name}, "spec": spec}))
    }

    #[test]
    fn freed_room_goes_to_deferred_resizes_by_priority_then_class_then_age() {
        let fits = |pod: &Pod, others: &[Arc<Pod>]| {
            let used: i64 = others.iter().map(|other| pod_request(other, "cpu")).sum();
            if used + pod_request(pod, "cpu") <= 10_000 { Ok(()) } else { Err(used) }
        };
        let admitted = AdmittedPods::default();
        let grow = |name: &str| admitted.admit_resize(&pod(name, "6"), fits);
        let mut waiting = vec!["older", "guaranteed", "important", "newer"];
        admitted.insert(&pod("large", "6"));
        for name in &waiting {
            admitted.insert(&pod(name, "1"));
            assert!(grow(name).is_err());
        }
        let mut last = "large";
        for next in ["important", "guaranteed", "older", "newer"] {
            admitted.remove(last);
            waiting.retain(|name| *name != next);
            assert!(waiting.iter().rev().all(|name| grow(name).is_err()), "a pod overtook {next}");
            assert!(grow(next).is_ok(), "{next}");
            assert!(waiting.iter().all(|name| grow(name).is_err()), "the room of {next} was given away twice");
            admitted.insert(&pod(next, "6"));
            assert_eq!(admitted.end_resize(next).iter().map(Str::as_str).collect::<Vec<_>>(), waiting);
            last = next;
        }
    }
}
