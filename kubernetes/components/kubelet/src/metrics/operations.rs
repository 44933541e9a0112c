//! Counts and durations of the kubelet's operations, on `/metrics`. They belong to the process, so that the runtime
//! client, the cgroups and the volumes record them without a [`super::Metrics`].

use std::{sync::LazyLock, time::Instant};

use api_client::metrics::register;
use parking_lot::Mutex;
use prometheus::{
    DEFAULT_BUCKETS, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry, exponential_buckets, proto::MetricFamily,
};

pub const POD_START_BUCKETS: [f64; 25] = [
    0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 45.0, 60.0, 120.0, 180.0, 240.0, 300.0, 360.0, 480.0,
    600.0, 900.0, 1200.0, 1800.0, 2700.0, 3600.0,
];
const STORAGE_BUCKETS: [f64; 13] = [0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0];

pub struct Operations {
    registry: Registry,
    runtime_calls: IntCounterVec,
    runtime_errors: IntCounterVec,
    runtime_seconds: HistogramVec,
    pub relist_seconds: Histogram,
    pub relist_interval: Histogram,
    pub pod_start_seconds: Histogram,
    pod_worker_seconds: HistogramVec,
    cgroup_seconds: HistogramVec,
    storage_seconds: HistogramVec,
    volumes: IntGaugeVec,
    /// The lock makes the last decrement of a series and its removal one step.
    certificates: Mutex<IntGaugeVec>,
    pub client_renew_errors: IntCounter,
    pub server_renew_errors: IntCounter,
}

pub static OPERATIONS: LazyLock<Operations> = LazyLock::new(|| {
    let registry = Registry::new();
    let by_type = ["operation_type"];
    let counter = |name: &str, help: &str| register(&registry, IntCounter::new(name, help));
    let counters = |name: &str, help: &str| register(&registry, IntCounterVec::new(Opts::new(name, help), &by_type));
    let options = |name: &str, help: &str, buckets: &[f64]| HistogramOpts::new(name, help).buckets(buckets.to_vec());
    let histogram =
        |name, help, buckets: &[f64]| register(&registry, Histogram::with_opts(options(name, help, buckets)));
    let histograms = |name, help, buckets: &[f64], labels: &[&str]| {
        register(&registry, HistogramVec::new(options(name, help, buckets), labels))
    };
    let volumes = Opts::new("volume_manager_total_volumes", "Volumes that pods need, and those that are mounted");
    let certificates = Opts::new("kubelet_podcertificate_states", "The podCertificate sources of pods, by state");
    Operations {
        runtime_calls: counters("kubelet_runtime_operations_total", "Calls of the container runtime"),
        runtime_errors: counters("kubelet_runtime_operations_errors_total", "Calls of the runtime that failed"),
        runtime_seconds: histograms(
            "kubelet_runtime_operations_duration_seconds",
            "How long calls of the container runtime take",
            &exponential_buckets(0.005, 2.5, 14).expect("the buckets increase"),
            &by_type,
        ),
        relist_seconds: histogram(
            "kubelet_pleg_relist_duration_seconds",
            "How long it takes to read one pod's sandboxes and containers from the runtime",
            DEFAULT_BUCKETS,
        ),
        relist_interval: histogram(
            "kubelet_pleg_relist_interval_seconds",
            "The time between two relists of all pods",
            DEFAULT_BUCKETS,
        ),
        pod_start_seconds: histogram(
            "kubelet_pod_start_duration_seconds",
            "From when the kubelet first sees a pod until it runs",
            &POD_START_BUCKETS,
        ),
        pod_worker_seconds: histograms(
            "kubelet_pod_worker_duration_seconds",
            "How long one round of a pod's worker takes",
            DEFAULT_BUCKETS,
            &by_type,
        ),
        cgroup_seconds: histograms(
            "kubelet_cgroup_manager_duration_seconds",
            "How long changes of cgroups take",
            DEFAULT_BUCKETS,
            &by_type,
        ),
        storage_seconds: histograms(
            "storage_operation_duration_seconds",
            "How long mounting and unmounting take",
            &STORAGE_BUCKETS,
            &["migrated", "operation_name", "status", "volume_plugin"],
        ),
        volumes: register(&registry, IntGaugeVec::new(volumes, &["plugin_name", "state"])),
        certificates: Mutex::new(register(&registry, IntGaugeVec::new(certificates, &["signer_name", "state"]))),
        client_renew_errors: counter(
            "kubelet_certificate_manager_client_expiration_renew_errors",
            "Failed requests for a client certificate",
        ),
        server_renew_errors: counter(
            "kubelet_server_expiration_renew_errors",
            "Failed requests for a serving certificate",
        ),
        registry,
    }
});

/// Awaits and records a call of the container runtime. `operation` is upstream's name for it.
pub fn runtime_call<T, E>(
    operation: &'static str,
    call: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, E>> {
    // An `async fn` would hold the large future twice, in every caller.
    let call = Box::pin(call);
    async move {
        let began = Instant::now();
        let result = call.await;
        OPERATIONS.runtime_calls.with_label_values(&[operation]).inc();
        OPERATIONS.runtime_seconds.with_label_values(&[operation]).observe(began.elapsed().as_secs_f64());
        // The series exists before the first error, or `rate` would miss that one.
        OPERATIONS.runtime_errors.with_label_values(&[operation]).inc_by(result.is_err().into());
        result
    }
}

impl Operations {
    pub fn gather(&self) -> Vec<MetricFamily> {
        self.registry.gather()
    }

    /// `operation` is `create`, `sync` or `kill`.
    pub fn pod_worker(&self, operation: &str, began: Instant) {
        self.pod_worker_seconds.with_label_values(&[operation]).observe(began.elapsed().as_secs_f64());
    }

    /// `operation` is `create`, `update` or `destroy`.
    pub fn cgroup(&self, operation: &str, began: Instant) {
        self.cgroup_seconds.with_label_values(&[operation]).observe(began.elapsed().as_secs_f64());
    }

    /// `operation` is `volume_mount` or `volume_unmount`.
    pub fn storage(&self, operation: &str, plugin: &str, began: Instant, has_succeeded: bool) {
        let labels = ["false", operation, if has_succeeded { "success" } else { "fail-unknown" }, plugin];
        self.storage_seconds.with_label_values(&labels).observe(began.elapsed().as_secs_f64());
    }
}

/// Counts a pod's volume as desired, and as mounted once it is, until it is dropped.
pub struct CountedVolume {
    desired: IntGauge,
    actual: IntGauge,
    is_mounted: bool,
}

impl CountedVolume {
    pub fn new(plugin: &str) -> Self {
        let [desired, actual] = ["desired_state_of_world", "actual_state_of_world"]
            .map(|state| OPERATIONS.volumes.with_label_values(&[plugin, state]));
        desired.inc();
        Self { desired, actual, is_mounted: false }
    }

    pub fn mounted(&mut self) {
        if !std::mem::replace(&mut self.is_mounted, true) {
            self.actual.inc();
        }
    }
}

impl Drop for CountedVolume {
    fn drop(&mut self) {
        self.desired.dec();
        self.actual.sub(self.is_mounted.into());
    }
}

/// Counts a `podCertificate` source in its state until it is dropped.
pub struct CountedCertificate {
    signer: String,
    state: &'static str,
}

impl CountedCertificate {
    pub fn new(signer: &str, state: &'static str) -> Self {
        OPERATIONS.certificates.lock().with_label_values(&[signer, state]).inc();
        Self { signer: signer.to_owned(), state }
    }

    pub fn set(&mut self, state: &'static str) {
        *self = Self::new(&self.signer, state);
    }
}

impl Drop for CountedCertificate {
    fn drop(&mut self) {
        let labels = [self.signer.as_str(), self.state];
        let certificates = OPERATIONS.certificates.lock();
        let count = certificates.with_label_values(&labels);
        count.dec();
        // A pod's author chooses the signer's name, so unused series must not pile up.
        if count.get() == 0 {
            let _ = certificates.remove_label_values(&labels);
        }
    }
}
