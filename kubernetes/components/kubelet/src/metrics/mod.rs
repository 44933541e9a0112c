//! The kubelet's own metrics: `/metrics`, `/metrics/probes` and `/metrics/slis`.

pub mod exposition;
pub mod operations;

use std::{sync::Arc, time::Duration};

use api_client::metrics::{encode, process};
use api_types::{
    ApiObject,
    core::{Pod, PodConditionType, PodStatus},
};
use prometheus::{CounterVec, GaugeVec, HistogramOpts, HistogramVec, Opts, Registry};

use crate::{spec, time::Time};
use exposition::{Page, number, seconds};
use operations::{OPERATIONS, POD_START_BUCKETS};

const SUCCESSFUL: &str = "successful";
const FAILED: &str = "failed";
const UNKNOWN: &str = "unknown";

pub struct Metrics {
    own: Registry,
    probing: Registry,
    probes: CounterVec,
    probe_seconds: HistogramVec,
    start_seconds: HistogramVec,
    evictions: CounterVec,
    terminations: CounterVec,
    slis: Registry,
    health: GaugeVec,
    health_checks: CounterVec,
}

impl Metrics {
    pub fn new() -> Result<Self, prometheus::Error> {
        let own = Registry::new();
        let probing = Registry::new();
        let labels = ["container", "namespace", "pod", "pod_uid", "probe_type", "result"];
        let probes = CounterVec::new(Opts::new("prober_probe_total", "Probes by their result"), &labels)?;
        let options = HistogramOpts::new("prober_probe_duration_seconds", "How long probes take");
        let probe_seconds = HistogramVec::new(options, &["container", "namespace", "pod", "probe_type"])?;
        probing.register(Box::new(probes.clone()))?;
        probing.register(Box::new(probe_seconds.clone()))?;

        let options = HistogramOpts::new(
            "kubelet_pod_start_total_duration_seconds",
            "From a pod's creation until all its containers run",
        );
        let start_seconds = HistogramVec::new(options.buckets(POD_START_BUCKETS.to_vec()), &[])?;
        let evictions = CounterVec::new(Opts::new("kubelet_evictions", "Evicted pods"), &["eviction_signal"])?;
        own.register(Box::new(start_seconds.clone()))?;
        own.register(Box::new(evictions.clone()))?;
        let options = Opts::new("kubelet_terminated_containers_total", "Containers that have terminated");
        let terminations = CounterVec::new(options, &["container_type", "exit_code", "reason"])?;
        own.register(Box::new(terminations.clone()))?;

        let slis = Registry::new();
        let options = Opts::new("kubernetes_healthcheck", "1 if the health check passed the last time");
        let health = GaugeVec::new(options, &["name", "type"])?;
        let options = Opts::new("kubernetes_healthchecks_total", "Health checks by their result");
        let health_checks = CounterVec::new(options, &["name", "type", "status"])?;
        slis.register(Box::new(health.clone()))?;
        slis.register(Box::new(health_checks.clone()))?;
        Ok(Self {
            own,
            probing,
            probes,
            probe_seconds,
            start_seconds,
            evictions,
            terminations,
            slis,
            health,
            health_checks,
        })
    }

    pub(crate) fn record_health_check(&self, name: &str, passed: bool) {
        self.health.with_label_values(&[name, "healthz"]).set(u8::from(passed).into());
        self.health_checks.with_label_values(&[name, "healthz", if passed { "success" } else { "error" }]).inc();
    }

    /// Records a probe. `passed` is `None` if the result is unknown.
    pub(crate) fn record_probe(&self, pod: &Pod, container: &str, kind: &str, passed: Option<bool>, took: Duration) {
        let result = match passed {
            Some(true) => SUCCESSFUL,
            Some(false) => FAILED,
            None => UNKNOWN,
        };
        let name = pod.name();
        let namespace = pod.namespace();
        self.probes.with_label_values(&[container, namespace, name, pod.uid(), kind, result]).inc();
        self.probe_seconds.with_label_values(&[container, namespace, name, kind]).observe(took.as_secs_f64());
    }

    /// Removes the series of a pod that is gone.
    pub(crate) fn remove_pod(&self, pod: &Pod) {
        let name = pod.name();
        let namespace = pod.namespace();
        for (_, container) in spec::containers(pod) {
            let container = container.name.as_str();
            for kind in ["Startup", "Liveness", "Readiness"] {
                for result in [SUCCESSFUL, FAILED, UNKNOWN] {
                    let _ = self.probes.remove_label_values(&[container, namespace, name, pod.uid(), kind, result]);
                }
                let _ = self.probe_seconds.remove_label_values(&[container, namespace, name, kind]);
            }
        }
    }

    pub(crate) fn record_pod_start(&self, took: Duration) {
        self.start_seconds.with_label_values::<&str>(&[]).observe(took.as_secs_f64());
    }

    pub(crate) fn record_eviction(&self, signal: &str) {
        self.evictions.with_label_values(&[signal]).inc();
    }

    /// Counts the containers that are terminated in the `new` status and were not in the `old` one.
    pub(crate) fn record_terminations(&self, old: &PodStatus, new: &PodStatus) {
        for (type_, old, new) in [
            ("container", &old.container_statuses, &new.container_statuses),
            ("init_container", &old.init_container_statuses, &new.init_container_statuses),
            ("ephemeral_container", &old.ephemeral_container_statuses, &new.ephemeral_container_statuses),
        ] {
            for status in new {
                if let Some(exit) = &status.state.terminated
                    && !old.iter().any(|old| old.name == status.name && old.state.terminated.as_ref() == Some(exit))
                {
                    self.terminations
                        .with_label_values(&[type_, &exit.exit_code.to_string(), exit.reason.as_str()])
                        .inc();
                }
            }
        }
    }

    pub fn probes(&self) -> String {
        encode(self.probing.gather())
    }

    /// `started` is when the counters were last zero.
    pub fn slis(&self, started: Time) -> String {
        let mut page = Page::default();
        page.gauge("process_start_time_seconds", "Start time").sample(&[], seconds(started.0.unsigned_abs()), None);
        encode(self.slis.gather()) + &page.encode()
    }

    pub fn text(&self, node_name: &str, version: &str, pods: &[Arc<Pod>]) -> String {
        let mut sandboxes = 0;
        let mut running = 0;
        let mut exited = 0;
        for pod in pods {
            sandboxes += u64::from(pod.status.conditions.is_true(PodConditionType::PodReadyToStartContainers));
            for status in pod.status.container_statuses.iter().chain(&pod.status.init_container_statuses) {
                running += u64::from(status.state.running.is_some());
                exited += u64::from(status.state.terminated.is_some());
            }
        }
        let mut page = Page::default();
        let build = [("git_version", version), ("major", schema::version::MAJOR), ("minor", schema::version::MINOR)];
        page.gauge("kubernetes_build_info", "The kubelet's version").sample(&build, 1.0, None);
        page.gauge("kubelet_node_name", "The node's name").sample(&[("node", node_name)], 1.0, None);
        page.gauge("kubelet_running_pods", "Pods with a running sandbox").sample(&[], number(sandboxes), None);
        page.gauge("kubelet_running_containers", "Containers by their state")
            .sample(&[("container_state", "running")], number(running), None)
            .sample(&[("container_state", "exited")], number(exited), None);
        page.gauge("kubelet_desired_pods", "Pods that are to run here").sample(&[], number(pods.len() as u64), None);
        page.encode() + &encode([self.own.gather(), OPERATIONS.gather(), process()].concat())
    }
}
