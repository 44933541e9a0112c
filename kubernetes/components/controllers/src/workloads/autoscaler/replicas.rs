//! Computes a replica count from metric values (`podautoscaler/replica_calculator.go`). Pods that are unready or have
//! no metrics are counted so that they can dampen a change but never cause one.

use std::{collections::BTreeMap, sync::Arc};

use api_types::{
    ApiObject, Str,
    core::{Pod, PodConditionType, PodPhase},
    meta::ConditionStatus,
    rules::PodResourcesOptions,
};
use time::OffsetDateTime;

use super::{
    behavior::Tolerances,
    client::{PodMetric, PodMetricsInfo},
};
use crate::tuning::Tuning;

#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    #[error("no pods returned by selector while calculating replica count")]
    NoPods,
    #[error("did not receive metrics for targeted pods (pods might be unready)")]
    NoReadyMetrics,
    #[error("no metrics returned matched known pods")]
    NoMatchingMetrics,
    #[error("missing pod-level request for {resource} in Pod {pod}")]
    MissingPodRequest { resource: Str, pod: Str },
    #[error("missing request for {resource} in container {container} of Pod {pod}")]
    MissingRequest { resource: Str, container: Str, pod: Str },
    #[error("container {container} not found in Pod {pod}")]
    MissingContainer { container: Str, pod: Str },
}

/// What the pods use, compared with the target.
pub struct Usage {
    ratio: f64,
    /// In thousandths.
    pub average: i64,
    /// In percent of the requests, for a utilization target.
    pub utilization: Option<i64>,
}

pub struct ReplicaCalculator<'a> {
    pub pods: &'a [Arc<Pod>],
    /// The target's `spec.replicas`.
    pub current: i32,
    /// The target's `status.replicas`.
    pub status_replicas: i32,
    pub tolerances: Tolerances,
    pub tuning: &'a Tuning,
    pub now: OffsetDateTime,
}

impl ReplicaCalculator<'_> {
    /// For a target average of a metric of each pod. `resource` is `None` for a custom metric.
    pub fn for_average(
        &self,
        metrics: PodMetricsInfo,
        resource: Option<&str>,
        target: i64,
    ) -> Result<(i32, Usage), ReplicaError> {
        let usage = |metrics: &PodMetricsInfo| {
            let count = i64::try_from(metrics.len()).unwrap_or(1).max(1);
            let average = metrics.values().map(|metric| metric.value).sum::<i64>() / count;
            Ok(Usage { ratio: average as f64 / target as f64, average, utilization: None })
        };
        self.for_pod_metrics(metrics, resource, usage, |_| target)
    }

    /// For a target percentage of the requests.
    pub fn for_utilization(
        &self,
        metrics: PodMetricsInfo,
        resource: &str,
        container: Option<&str>,
        target: i32,
    ) -> Result<(i32, Usage), ReplicaError> {
        let requests = self.pods.iter().map(|pod| Ok((pod.name(), request(pod, resource, container)?)));
        let requests = requests.collect::<Result<BTreeMap<_, _>, _>>()?;
        let usage = |metrics: &PodMetricsInfo| {
            let mut used = 0;
            let mut requested = 0;
            let mut count = 0;
            for (pod, metric) in metrics {
                let Some(request) = requests.get(pod.as_str()) else { continue };
                (used, requested, count) = (used + metric.value, requested + request, count + 1);
            }
            if requested == 0 {
                return Err(ReplicaError::NoMatchingMetrics);
            }
            let percent = used * 100 / requested;
            Ok(Usage { ratio: percent as f64 / f64::from(target), average: used / count, utilization: Some(percent) })
        };
        let fully_used = |pod: &str| requests.get(pod).copied().unwrap_or(0) * i64::from(target.max(100)) / 100;
        self.for_pod_metrics(metrics, Some(resource), usage, fully_used)
    }

    /// For a target value of a metric that describes all pods together.
    pub fn for_total(&self, value: i64, target: i64) -> Result<i32, ReplicaError> {
        let ratio = value as f64 / target as f64;
        let ready = self.pods.iter().filter(|pod| pod.status.phase == PodPhase::Running && pod.is_ready()).count();
        if self.current == 0 {
            Ok(round_up(ratio))
        } else if self.tolerances.is_within(ratio) {
            Ok(self.current)
        } else if self.pods.is_empty() {
            Err(ReplicaError::NoPods)
        } else {
            Ok(round_up(ratio * ready as f64))
        }
    }

    /// Like [`Self::for_total`], with a target for each pod. Also returns the current value for each pod.
    pub fn for_total_per_pod(&self, value: i64, target: i64) -> (i32, i64) {
        let value = value as f64;
        let target = target as f64;
        let pods = f64::from(self.status_replicas);
        let is_within = self.tolerances.is_within(value / (target * pods));
        (if is_within { self.status_replicas } else { round_up(value / target) }, (value / pods.max(1.0)).ceil() as i64)
    }

    /// Before a scale-down, a pod without metrics is assumed to use `fallback`. Before a scale-up, it and the unready
    /// pods are assumed to use nothing.
    fn for_pod_metrics(
        &self,
        mut metrics: PodMetricsInfo,
        resource: Option<&str>,
        usage_of: impl Fn(&PodMetricsInfo) -> Result<Usage, ReplicaError>,
        fallback: impl Fn(&str) -> i64,
    ) -> Result<(i32, Usage), ReplicaError> {
        if self.pods.is_empty() {
            return Err(ReplicaError::NoPods);
        }
        let mut ready = 0;
        let mut unready = Vec::new();
        let mut missing = Vec::new();
        for pod in self.pods {
            let name = &pod.metadata.name;
            let metric = metrics.remove(name);
            match metric {
                _ if pod.is_deleted() || pod.status.phase == PodPhase::Failed => {}
                _ if pod.status.phase == PodPhase::Pending => unready.push(name),
                None => missing.push(name),
                Some(metric) if resource == Some("cpu") && self.is_initializing(pod, &metric) => unready.push(name),
                Some(metric) => {
                    ready += 1;
                    metrics.insert(name.clone(), metric);
                }
            }
        }
        if metrics.is_empty() {
            return Err(ReplicaError::NoReadyMetrics);
        }
        let usage = usage_of(&metrics)?;
        let scales_up = usage.ratio > 1.0;
        let scales_down = usage.ratio < 1.0;
        if !scales_up {
            unready.clear();
        }
        if unready.is_empty() && missing.is_empty() {
            let is_within = self.tolerances.is_within(usage.ratio);
            return Ok((if is_within { self.current } else { round_up(usage.ratio * f64::from(ready)) }, usage));
        }
        if usage.ratio != 1.0 {
            for name in missing.into_iter().chain(unready) {
                let value = if scales_down { fallback(name) } else { 0 };
                metrics.insert(name.clone(), PodMetric { value, ..PodMetric::default() });
            }
        }
        let ratio = usage_of(&metrics)?.ratio;
        let replicas = round_up(ratio * metrics.len() as f64);
        let changes_direction = ratio > 1.0 && (scales_down || replicas < self.current)
            || ratio < 1.0 && (scales_up || replicas > self.current);
        Ok((if self.tolerances.is_within(ratio) || changes_direction { self.current } else { replicas }, usage))
    }

    /// Whether the CPU metric may still reflect the pod's startup.
    fn is_initializing(&self, pod: &Pod, metric: &PodMetric) -> bool {
        let ready = pod.status.conditions.find(PodConditionType::Ready);
        let (Some(ready), Some(start)) = (ready, pod.status.start_time) else { return true };
        let is_unready = ready.status == ConditionStatus::False;
        let start = start.datetime();
        let changed = ready.last_transition_time.unwrap_or_default().datetime();
        if self.now - start < self.tuning.autoscaler_cpu_initialization_period {
            is_unready || metric.timestamp.is_some_and(|timestamp| timestamp < changed + metric.window)
        } else {
            is_unready && changed - start < self.tuning.autoscaler_initial_readiness_delay
        }
    }
}

fn round_up(replicas: f64) -> i32 {
    replicas.ceil().min(f64::from(i32::MAX)) as i32
}

/// The request of one container or of the pod, in thousandths. Without pod-level requests, each container must have
/// one, and init containers and overhead are ignored.
fn request(pod: &Pod, resource: &str, container: Option<&str>) -> Result<i64, ReplicaError> {
    let name = || pod.metadata.name.clone();
    if container.is_none() && pod.spec.resources.as_ref().is_some_and(|own| !own.requests.is_empty()) {
        let request = pod.requests(&PodResourcesOptions::default()).get(resource).map(|request| request.milli_value());
        return request.ok_or_else(|| ReplicaError::MissingPodRequest { resource: resource.into(), pod: name() });
    }
    let containers = pod.spec.containers.iter().chain(pod.spec.sidecars());
    let mut selected = containers.filter(|one| container.is_none_or(|name| one.name == name)).peekable();
    if selected.peek().is_none() {
        return Err(ReplicaError::MissingContainer { container: container.unwrap_or_default().into(), pod: name() });
    }
    let requests = selected.map(|one| match one.resources.requests.get(resource) {
        Some(request) => Ok(request.milli_value()),
        None => {
            Err(ReplicaError::MissingRequest { resource: resource.into(), container: one.name.clone(), pod: name() })
        }
    });
    requests.sum()
}
