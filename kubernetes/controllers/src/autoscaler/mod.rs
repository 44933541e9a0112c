//! HorizontalPodAutoscalers: as many pods as their load needs (`pkg/controller/podautoscaler/`), looked at each 15
//! seconds.
//!
//! ```text
//! metrics   what the metrics APIs say, and how many pods that makes
//! limits    how fast that may be followed
//! selectors which autoscalers compete for the same pods
//! ```

mod limits;
mod metrics;
mod selectors;

use std::{sync::Arc, time::Duration};

use api_client::{
    Key, Resource,
    resource::{HORIZONTAL_POD_AUTOSCALERS, PODS},
};
use schema::{
    LabelSelector, Object, ObjectExt,
    time::{Time, format},
};
use serde_json::{Value, json};
use time::Duration as Span;

use crate::{
    Action, Controller, Event, Plan, Planned, Stop, View, Watch, Write, scale,
    status::{set_count, time_at, until},
};
use limits::Past;
use selectors::Selectors;

const PERIOD: Span = Span::seconds(15);

#[derive(Default)]
pub struct Autoscaler {
    selectors: Selectors,
}

impl Controller for Autoscaler {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each(&HORIZONTAL_POD_AUTOSCALERS), Watch::silent(&PODS)]
    }

    fn plan(&self, key: &Key, view: &dyn View, now: Time) -> Planned {
        let Some(autoscaler) = view.get(&HORIZONTAL_POD_AUTOSCALERS, &key.namespace, &key.name) else {
            self.selectors.set(key, None);
            return Ok(Plan::none());
        };
        // Its own status must not bring it up early.
        let memory = view.memory();
        let is_same = memory["generation"] == autoscaler["metadata"]["generation"];
        if let Some(left) = time_at(memory, "/at").filter(|_| is_same).and_then(|at| until(at + PERIOD, now)) {
            return Ok(Plan { again: Some(left), memory: memory.clone(), ..Plan::default() });
        }
        let plan = Plan { again: Duration::try_from(PERIOD).ok(), ..Plan::default() };
        let status = autoscaler["status"].clone();
        let mut sync = Sync {
            autoscaler: &autoscaler,
            selectors: &self.selectors,
            view,
            now,
            past: Past::read(memory),
            status,
            plan,
        };
        let target = sync.target()?;
        self.selectors.set(key, target.as_ref().map(|(_, scale)| scale.text("/status/selector")));
        let (current, rescale) = match &target {
            None => return Ok(sync.finish(None)),
            Some((_, scale)) => {
                let current = scale.int("/spec/replicas").unwrap_or(0);
                (current, sync.decide(scale, current)?)
            }
        };
        let rescale = rescale.zip(target).map(|((size, reason), (resource, mut scale))| {
            scale["spec"]["replicas"] = size.into();
            Rescale { resource, scale, from: current, size, reason }
        });
        Ok(sync.finish(rescale))
    }
}

struct Sync<'a> {
    autoscaler: &'a Arc<Object>,
    selectors: &'a Selectors,
    view: &'a dyn View,
    now: Time,
    past: Past,
    status: Value,
    plan: Plan,
}

struct Rescale {
    resource: Resource,
    scale: Object,
    from: i64,
    size: i64,
    reason: String,
}

/// The time changes with the status, the rest always.
fn set_condition(status: &mut Value, kind: &str, is: &str, reason: &str, message: &str, now: Time) {
    let next =
        json!({"type": kind, "status": is, "reason": reason, "message": message, "lastTransitionTime": format(now)});
    let Some(conditions) = status["conditions"].as_array_mut() else {
        status["conditions"] = json!([next]);
        return;
    };
    match conditions.iter_mut().find(|condition| condition["type"] == kind) {
        None => conditions.push(next),
        Some(there) => {
            let since = there["lastTransitionTime"].take();
            let is_same = there["status"] == next["status"];
            *there = next;
            if is_same {
                there["lastTransitionTime"] = since;
            }
        }
    }
}

impl Sync<'_> {
    fn warn(&mut self, reason: &'static str, text: &str) {
        self.plan.events.push(Event::warning(self.autoscaler, reason, text));
    }

    fn set(&mut self, kind: &str, is: &str, reason: &str, message: &str) {
        set_condition(&mut self.status, kind, is, reason, message, self.now);
    }

    /// What is scaled, with its scale.
    fn target(&mut self) -> Result<Option<(Resource, Object)>, Stop> {
        let reference = &self.autoscaler["spec"]["scaleTargetRef"];
        let found = match scale::resource(self.view, reference.text("/apiVersion"), reference.text("/kind"))? {
            Ok(resource) => {
                let scale = scale::get(self.view, &resource, self.autoscaler.namespace(), reference.text("/name"))?;
                scale.map(|scale| (resource, scale))
            }
            Err(error) => Err(error),
        };
        match found {
            Ok(found) => {
                let text = "the HPA controller was able to get the target's current scale";
                self.set("AbleToScale", "True", "SucceededGetScale", text);
                Ok(Some(found))
            }
            Err(error) => {
                self.warn("FailedGetScale", &error);
                let text = format!("the HPA controller was unable to get the target's current scale: {error}");
                self.set("AbleToScale", "False", "FailedGetScale", &text);
                Ok(None)
            }
        }
    }

    /// The new size and why, if it is to change.
    fn decide(&mut self, scale: &Object, current: i64) -> Result<Option<(i64, String)>, Stop> {
        let min = self.autoscaler.int("/spec/minReplicas").unwrap_or(1);
        let max = self.autoscaler.int("/spec/maxReplicas").unwrap_or(1);
        self.past.begin(current, self.now);
        let mut size = current;
        let mut found = Vec::new();
        let mut why = String::new();
        if current == 0 {
            let text = "scaling is disabled since the replica count of the target is zero";
            self.set("ScalingActive", "False", "ScalingDisabled", text);
        } else if current > max {
            (size, why) = (max, "Current number of replicas above Spec.MaxReplicas".into());
        } else if current < min {
            (size, why) = (min, "Current number of replicas below Spec.MinReplicas".into());
        } else {
            let advice;
            (advice, found) = self.measure(scale, current)?;
            let Some((wanted, metric)) = advice else {
                self.set_numbers(current, None, found);
                return Ok(None);
            };
            if wanted > current {
                why = format!("{metric} above target");
            } else if wanted < current {
                why = "All metrics below target".into();
            }
            let verdict = self.past.limit(self.autoscaler, current, wanted, min, max, self.now);
            self.set("AbleToScale", "True", verdict.able.0, verdict.able.1);
            let is_limited = if verdict.is_limited { "True" } else { "False" };
            self.set("ScalingLimited", is_limited, verdict.limit.0, verdict.limit.1);
            size = verdict.size;
        }
        self.set_numbers(current, Some(size), found);
        Ok((size != current).then_some((size, why)))
    }

    fn set_numbers(&mut self, current: i64, desired: Option<i64>, found: Vec<Value>) {
        set_count(&mut self.status, "currentReplicas", usize::try_from(current).unwrap_or(0));
        let desired = desired.or(self.status.int("/desiredReplicas")).unwrap_or(0);
        self.status["desiredReplicas"] = desired.into();
        self.status["currentMetrics"] = if found.is_empty() { Value::Null } else { found.into() };
    }

    /// The highest advice of all metrics, and what they say. If one fails, nothing shrinks.
    fn measure(&mut self, scale: &Object, current: i64) -> Result<(Option<(i64, String)>, Vec<Value>), Stop> {
        let metrics = self.autoscaler.items("/spec/metrics");
        let text = scale.text("/status/selector");
        let selector = match LabelSelector::parse(text) {
            _ if text.is_empty() => {
                self.warn("SelectorRequired", "selector is required");
                let text = "the HPA target's scale is missing a selector";
                self.set("ScalingActive", "False", "InvalidSelector", text);
                self.warn("FailedComputeMetricsReplicas", "selector is required");
                return Ok((None, Vec::new()));
            }
            Ok(selector) => selector,
            Err(error) => {
                let text = format!("couldn't convert selector into a corresponding internal selector object: {error}");
                self.warn("InvalidSelector", &text);
                self.set("ScalingActive", "False", "InvalidSelector", &text);
                self.warn("FailedComputeMetricsReplicas", &text);
                return Ok((None, Vec::new()));
            }
        };
        let namespace = self.autoscaler.namespace();
        let mut pods = self.view.list(&PODS, namespace);
        pods.retain(|pod| selector.matches(pod));
        let rivals = self.selectors.rivals(self.autoscaler, &pods, self.view);
        if !rivals.is_empty() {
            let text = format!("the pods selected by {text} are also controlled by HPA {}", rivals.join(", "));
            self.warn("AmbiguousSelector", &text);
            self.set("ScalingActive", "False", "AmbiguousSelector", &text);
            self.warn("FailedComputeMetricsReplicas", &text);
            return Ok((None, Vec::new()));
        }
        let meter = metrics::Meter {
            view: self.view,
            namespace,
            selector: text,
            pods: &pods,
            current,
            status_replicas: scale.int("/status/replicas").unwrap_or(0),
            tolerances: limits::tolerances(self.autoscaler),
            now: self.now,
        };

        let (mut best, mut found, mut faults) = (None::<(i64, String)>, Vec::new(), Vec::new());
        for metric in metrics {
            match meter.read(metric)? {
                Ok(advice) => {
                    found.push(advice.status);
                    if best.as_ref().is_none_or(|(size, _)| advice.size > *size) {
                        best = Some((advice.size, advice.name));
                    }
                }
                Err(fault) => {
                    // Its place is kept.
                    found.push(json!({"type": ""}));
                    self.warn(fault.reason, &fault.text);
                    faults.push(fault);
                }
            }
        }
        let Some(first) = faults.first() else {
            let name = best.as_ref().map_or("", |(_, name)| name);
            let text = format!("the HPA was able to successfully calculate a replica count from {name}");
            self.set("ScalingActive", "True", "ValidMetricFound", &text);
            return Ok((best, found));
        };
        if best.as_ref().is_none_or(|(size, _)| *size < current) {
            let text = format!("the HPA was unable to compute the replica count: {}", first.text);
            self.set("ScalingActive", "False", first.reason, &text);
            let (bad, all) = (faults.len(), metrics.len());
            let text = format!("invalid metrics ({bad} invalid out of {all}), first error is: {}", first.told());
            self.warn("FailedComputeMetricsReplicas", &text);
            return Ok((None, found));
        }
        let name = best.as_ref().map_or("", |(_, name)| name);
        let text = format!("the HPA was able to successfully calculate a replica count from {name}");
        self.set("ScalingActive", "True", "ValidMetricFound", &text);
        Ok((best, found))
    }

    fn finish(mut self, rescale: Option<Rescale>) -> Plan {
        let Self { autoscaler, now, mut status, .. } = self;
        if let Some(Rescale { from, size, .. }) = rescale {
            self.past.note(from, size, now);
        }
        self.plan.memory = self.past.write();
        self.plan.memory["at"] = format(now).into();
        self.plan.memory["generation"] = autoscaler["metadata"]["generation"].clone();
        let size = rescale.as_ref().map(|rescale| rescale.size);
        if let Some(Rescale { resource, scale, size, reason, .. }) = rescale {
            let text = format!("New size: {size}; reason: {reason}");
            let write = Write::new(&resource, Action::UpdateSubresource("scale", scale))
                .done(Event::normal(autoscaler, "SuccessfulRescale", text.clone()))
                .failed(Event::warning(autoscaler, "FailedRescale", text + "; error: "));
            self.plan.write(write);
        }
        let autoscaler = autoscaler.clone();
        self.plan.then = Some(Box::new(move |outcome| {
            if let Some(size) = size {
                if outcome.failed {
                    let error = outcome.error.as_deref().unwrap_or("it has just been changed");
                    let text = format!("the HPA controller was unable to update the target scale: {error}");
                    set_condition(&mut status, "AbleToScale", "False", "FailedUpdateScale", &text, now);
                    status["desiredReplicas"] = autoscaler.int("/status/desiredReplicas").unwrap_or(0).into();
                } else {
                    let text = format!("the HPA controller was able to update the target scale to {size}");
                    set_condition(&mut status, "AbleToScale", "True", "SucceededRescale", &text, now);
                    status["lastScaleTime"] = format(now).into();
                }
            }
            if status == autoscaler["status"] {
                return Vec::new();
            }
            let mut autoscaler = (*autoscaler).clone();
            autoscaler["status"] = status;
            vec![Write::update_status(&HORIZONTAL_POD_AUTOSCALERS, autoscaler)]
        }));
        self.plan
    }
}
