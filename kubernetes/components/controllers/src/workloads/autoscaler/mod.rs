//! The horizontal pod autoscaler (`pkg/controller/podautoscaler/`): scales a workload by its metrics, periodically.
//!
//! | step | where |
//! |---|---|
//! | reading the metrics APIs | `client.rs` |
//! | a replica count for each entry of `spec.metrics` | `metrics.rs`, `replicas.rs` |
//! | stabilization and rate limits | `behavior.rs` |
//! | autoscalers that control the same pods | `selectors.rs` |

mod behavior;
mod client;
mod metrics;
mod replicas;
mod selectors;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use api_client::{Key, Resource};
use api_types::{
    ApiObject, List, Str,
    autoscaling::{
        HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition,
        HorizontalPodAutoscalerConditionType::{self as ConditionType, AbleToScale, ScalingActive, ScalingLimited},
        HorizontalPodAutoscalerStatus, MetricStatus,
    },
    autoscaling_v1::Scale,
    core::Pod,
    meta::ConditionStatus,
};
use parking_lot::Mutex;
use schema::{LabelSelector, SelectorError};
use time::OffsetDateTime;

use crate::{
    objects::{label_index, scale, status::until},
    runner::{Action, Controller, Event, Plan, Planned, Stop, View, Watch, Write},
    tuning::Tuning,
};
use behavior::{DESIRED_WITHIN_RANGE, History, Tolerances};
use client::MetricsClient;
use metrics::{Evaluator, Proposal};
use replicas::ReplicaCalculator;
use selectors::Selectors;

/// Each metric costs a request in every sync.
const METRICS_MAX: usize = 100;
/// The condition that tells a target that the autoscaler has scaled to zero from one that a user has paused.
const SCALED_TO_ZERO: &str = "ScaledToZero";

pub struct Autoscaler {
    selectors: Selectors,
    tuning: Tuning,
}

impl Autoscaler {
    pub fn new(tuning: Tuning) -> Self {
        Self { selectors: Selectors::default(), tuning }
    }
}

/// What one sync of an autoscaler passes to the next.
#[derive(Clone)]
struct LastSync {
    /// When the next sync is due.
    next: OffsetDateTime,
    generation: i64,
    /// A rescale is added after the plan, once its write has succeeded.
    history: Arc<Mutex<History>>,
}

/// Why the target's pods are not known.
#[derive(Debug, thiserror::Error)]
enum SelectionError {
    #[error("selector is required")]
    Missing,
    #[error("couldn't convert selector into a corresponding internal selector object: {0}")]
    Invalid(SelectorError),
    #[error("the pods selected by {selector} are also controlled by HPA {}", others.join(", "))]
    Ambiguous { selector: Str, others: Vec<Str> },
}

impl Controller for Autoscaler {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<HorizontalPodAutoscaler>(), Watch::cache_only::<Pod>()]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        let Some(hpa) = view.by_key::<HorizontalPodAutoscaler>(key) else {
            self.selectors.set(key, None);
            return Ok(plan);
        };
        let Self { selectors, tuning } = self;
        // The autoscaler's own status update must not cause an early sync.
        let last = view.state::<LastSync>();
        if let Some(last) = last.filter(|last| last.generation == hpa.metadata.generation)
            && let Some(left) = until(last.next, now)
        {
            plan.requeue_after(left);
            plan.set_state(last.clone());
            return Ok(plan);
        }
        plan.requeue_after(tuning.autoscaler_sync_period);
        let history = last.map(|last| last.history.lock().clone()).unwrap_or_default();
        let mut status = hpa.status.clone();
        if !tuning.autoscaler_scale_to_zero {
            status.conditions.retain(|condition| condition.type_.as_str() != SCALED_TO_ZERO);
        }
        let next = now + tuning.autoscaler_sync_period;
        let mut sync = AutoscalerSync { hpa: &hpa, selectors, tuning, view, now, next, history, status, plan };
        let target = sync.get_scale()?;
        self.selectors.set(key, target.as_ref().and_then(|(_, scale)| scale.status.selector.non_empty()));
        let mut rescaled_to = None;
        if let Some((resource, scale)) = target {
            let decision = sync.decide(&scale)?;
            if let Some((replicas, reason)) = sync.record_zero(scale.spec.replicas, decision) {
                sync.rescale(&resource, &scale, replicas, &reason);
                rescaled_to = Some(replicas);
            }
        }
        Ok(sync.finish(rescaled_to))
    }
}

struct AutoscalerSync<'a> {
    hpa: &'a HorizontalPodAutoscaler,
    selectors: &'a Selectors,
    tuning: &'a Tuning,
    view: &'a View,
    now: OffsetDateTime,
    /// When the next sync is due.
    next: OffsetDateTime,
    history: History,
    /// The status to write.
    status: HorizontalPodAutoscalerStatus,
    plan: Plan,
}

impl AutoscalerSync<'_> {
    fn warn(&mut self, reason: &'static str, message: &str) {
        self.plan.events.push(Event::warning(self.hpa, reason, message));
    }

    fn set_condition(&mut self, type_: ConditionType, holds: bool, reason: &str, message: &str) {
        set_condition(&mut self.status, type_, holds, reason, message, self.now);
    }

    /// The target's resource and scale. A failure is reported in the status.
    fn get_scale(&mut self) -> Result<Option<(Resource, Arc<Scale>)>, Stop> {
        let target = &self.hpa.spec.scale_target_ref;
        let error = match scale::resource_in_group(self.view, &target.api_version, &target.kind)? {
            Ok(resource) => match scale::get(self.view, &resource, self.hpa.namespace(), &target.name)? {
                Ok(scale) => {
                    let message = "the HPA controller was able to get the target's current scale";
                    self.set_condition(AbleToScale, true, "SucceededGetScale", message);
                    return Ok(Some((resource, scale)));
                }
                Err(error) => error.to_string(),
            },
            Err(error) => error.to_string(),
        };
        self.warn("FailedGetScale", &error);
        let message = format!("the HPA controller was unable to get the target's current scale: {error}");
        self.set_condition(AbleToScale, false, "FailedGetScale", &message);
        Ok(None)
    }

    /// The new replica count and the reason for it, if the count changes.
    fn decide(&mut self, scale: &Scale) -> Result<Option<(i32, String)>, Stop> {
        let spec = &self.hpa.spec;
        let current = scale.spec.replicas;
        let min = spec.min_replicas.unwrap_or(1);
        let default_window = self.tuning.autoscaler_downscale_stabilization;
        self.history.refresh(current, default_window, self.now);
        self.status.observed_generation = Some(self.hpa.metadata.generation).filter(|generation| *generation > 0);
        self.status.current_replicas = current;
        self.status.current_metrics = List::new();
        let (desired, reason) = if current == 0 && !self.status.conditions.is_true(SCALED_TO_ZERO) {
            let message = "scaling is disabled since the replica count of the target is zero";
            self.set_condition(ScalingActive, false, "ScalingDisabled", message);
            (current, String::new())
        } else if current > spec.max_replicas {
            (spec.max_replicas, "Current number of replicas above Spec.MaxReplicas".into())
        } else if current < min {
            (min, "Current number of replicas below Spec.MinReplicas".into())
        } else {
            let Some(proposal) = self.compute_replicas_for_metrics(scale)? else { return Ok(None) };
            let normalized = self.history.normalize(spec, default_window, current, proposal.replicas, self.now);
            let (reason, message) = normalized.stabilization;
            self.set_condition(AbleToScale, true, reason, message);
            let (reason, message) = normalized.limit.unwrap_or(DESIRED_WITHIN_RANGE);
            self.set_condition(ScalingLimited, normalized.limit.is_some(), reason, message);
            // Stabilization never moves the count against the proposal.
            let reason = if proposal.replicas > current {
                format!("{} above target", proposal.description)
            } else {
                "All metrics below target".into()
            };
            (normalized.replicas, reason)
        };
        self.status.desired_replicas = desired;
        Ok((desired != current).then_some((desired, reason)))
    }

    /// Keeps the condition `ScaledToZero` in step with the decision, and returns the decision if it may be carried out.
    ///
    /// The condition is stored before the target is scaled to zero. In the other order, a crash between the two writes
    /// would leave the target paused for good.
    fn record_zero(&mut self, current: i32, decision: Option<(i32, String)>) -> Option<(i32, String)> {
        let is_recorded = self.status.conditions.is_true(SCALED_TO_ZERO);
        let goes_to_zero = matches!(decision, Some((0, _)));
        if goes_to_zero && !is_recorded && self.tuning.autoscaler_scale_to_zero {
            set_scaled_to_zero(&mut self.status, true, self.now);
            // The status update queues the autoscaler again.
            self.next = self.now;
            return None;
        }
        if is_recorded && current > 0 && !goes_to_zero {
            set_scaled_to_zero(&mut self.status, false, self.now);
        }
        decision
    }

    fn select_pods(&self, selector: &Str) -> Result<Vec<Arc<Pod>>, SelectionError> {
        let text = selector.non_empty().ok_or(SelectionError::Missing)?;
        let parsed = LabelSelector::parse(text).map_err(SelectionError::Invalid)?;
        let pods = label_index::select::<Pod>(self.view, self.hpa.namespace(), &parsed);
        let others = self.selectors.overlapping(self.hpa, &pods, self.view);
        if others.is_empty() { Ok(pods) } else { Err(SelectionError::Ambiguous { selector: selector.clone(), others }) }
    }

    fn report_selection_error(&mut self, error: &SelectionError) {
        let message = error.to_string();
        let (event_reason, reason, explanation) = match error {
            SelectionError::Missing => {
                ("SelectorRequired", "InvalidSelector", "the HPA target's scale is missing a selector")
            }
            SelectionError::Invalid(_) => ("InvalidSelector", "InvalidSelector", message.as_str()),
            SelectionError::Ambiguous { .. } => ("AmbiguousSelector", "AmbiguousSelector", message.as_str()),
        };
        self.warn(event_reason, &message);
        self.set_condition(ScalingActive, false, reason, explanation);
        self.warn("FailedComputeMetricsReplicas", &message);
    }

    /// The highest proposal of all metrics. While any metric fails, the target may scale up but not down.
    fn compute_replicas_for_metrics(&mut self, scale: &Scale) -> Result<Option<Proposal>, Stop> {
        let count = self.hpa.spec.metrics.len();
        if count > METRICS_MAX {
            let message = format!("the HPA has {count} metrics, and the limit is {METRICS_MAX}");
            self.set_condition(ScalingActive, false, "TooManyMetrics", &message);
            self.warn("FailedComputeMetricsReplicas", &message);
            return Ok(None);
        }
        let pods = match self.select_pods(&scale.status.selector) {
            Ok(pods) => pods,
            Err(error) => {
                self.report_selection_error(&error);
                return Ok(None);
            }
        };
        let hpa = self.hpa;
        let current = scale.spec.replicas;
        let evaluator = Evaluator {
            client: MetricsClient { view: self.view, namespace: hpa.namespace(), pod_selector: &scale.status.selector },
            calculator: ReplicaCalculator {
                pods: &pods,
                current,
                status_replicas: scale.status.replicas,
                tolerances: Tolerances::of(&hpa.spec, self.tuning.autoscaler_tolerance),
                tuning: self.tuning,
                now: self.now,
            },
        };
        let mut highest = None::<Proposal>;
        let mut failures = Vec::new();
        for metric in &hpa.spec.metrics {
            match evaluator.evaluate(metric)? {
                Ok(proposal) => {
                    self.status.current_metrics.push(proposal.status.clone());
                    if highest.as_ref().is_none_or(|highest| proposal.replicas > highest.replicas) {
                        highest = Some(proposal);
                    }
                }
                Err(error) => {
                    // An empty entry keeps the list parallel to `spec.metrics`.
                    self.status.current_metrics.push(MetricStatus::default());
                    let (reason, subject) = metrics::describe_failure(metric);
                    self.warn(reason, &error.to_string());
                    failures.push((reason, subject, error));
                }
            }
        }
        if let Some((reason, subject, error)) = failures.first()
            && highest.as_ref().is_none_or(|highest| highest.replicas < current)
        {
            let message = format!("the HPA was unable to compute the replica count: {error}");
            self.set_condition(ScalingActive, false, reason, &message);
            let invalid = failures.len();
            let all = hpa.spec.metrics.len();
            let message = format!(
                "invalid metrics ({invalid} invalid out of {all}), first error is: failed to get {subject}: {error}"
            );
            self.warn("FailedComputeMetricsReplicas", &message);
            return Ok(None);
        }
        let description = highest.as_ref().map_or("", |highest| &highest.description);
        let message = format!("the HPA was able to successfully calculate a replica count from {description}");
        self.set_condition(ScalingActive, true, "ValidMetricFound", &message);
        Ok(highest)
    }

    fn rescale(&mut self, resource: &Resource, scale: &Scale, replicas: i32, reason: &str) {
        let key = Key::from_object(scale);
        let mut scale = scale.clone();
        scale.spec.replicas = replicas;
        // The target's status often changes while the metrics are read. Upstream repeats the update on a conflict.
        scale.metadata.resource_version = Str::default();
        let message = format!("New size: {replicas}; reason: {reason}");
        let update = Write::new(resource, key, Action::Update { subresource: "scale", object: Arc::new(scale) })
            .on_success(Event::normal(self.hpa, "SuccessfulRescale", message.clone()))
            .on_failure(Event::warning(self.hpa, "FailedRescale", message + "; error: "));
        self.plan.write(update);
    }

    /// Writes the status after the scale, so that it can report how that update went.
    fn finish(self, rescaled_to: Option<i32>) -> Plan {
        let Self { hpa, tuning, now, next, history, mut status, mut plan, .. } = self;
        let scales_to_zero = tuning.autoscaler_scale_to_zero;
        let history = Arc::new(Mutex::new(history));
        plan.set_state(LastSync { next, generation: hpa.metadata.generation, history: history.clone() });
        let hpa = hpa.clone();
        plan.then(move |outcome| {
            match rescaled_to {
                Some(_) if outcome.failed => {
                    let error = outcome.error.as_ref().map_or("it has just been changed".into(), ToString::to_string);
                    let message = format!("the HPA controller was unable to update the target scale: {error}");
                    set_condition(&mut status, AbleToScale, false, "FailedUpdateScale", &message, now);
                    status.desired_replicas = hpa.status.desired_replicas;
                }
                Some(replicas) => {
                    let message = format!("the HPA controller was able to update the target scale to {replicas}");
                    set_condition(&mut status, AbleToScale, true, "SucceededRescale", &message, now);
                    if scales_to_zero {
                        set_scaled_to_zero(&mut status, replicas == 0, now);
                    }
                    status.last_scale_time = Some(now.into());
                    history.lock().record_scale_event(status.current_replicas, replicas, now);
                }
                None => {}
            }
            if status == hpa.status {
                return Vec::new();
            }
            vec![Write::update_status(HorizontalPodAutoscaler { status, ..hpa })]
        });
        plan
    }
}

fn set_scaled_to_zero(status: &mut HorizontalPodAutoscalerStatus, holds: bool, now: OffsetDateTime) {
    let (reason, message) = if holds {
        ("ScaledToZero", "the HPA controller scaled the workload to zero")
    } else {
        ("NotScaledToZero", "the HPA controller did not scale the workload to zero")
    };
    set_condition(status, SCALED_TO_ZERO.into(), holds, reason, message, now);
}

/// The transition time changes only with the status.
fn set_condition(
    status: &mut HorizontalPodAutoscalerStatus,
    type_: ConditionType,
    holds: bool,
    reason: &str,
    message: &str,
    now: OffsetDateTime,
) {
    let holds = ConditionStatus::from(holds);
    let base = match status.conditions.find(&type_) {
        Some(current) if current.status == holds => current.clone(),
        _ => HorizontalPodAutoscalerCondition { last_transition_time: Some(now.into()), ..Default::default() },
    };
    let reason = reason.into();
    let message = message.into();
    status.conditions.set(HorizontalPodAutoscalerCondition { type_, status: holds, reason, message, ..base });
}
