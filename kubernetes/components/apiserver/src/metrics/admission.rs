//! Process-wide metrics of single admission plugins, admission policies and Pod Security.

use std::{
    sync::{LazyLock, OnceLock},
    time::{Duration, Instant},
};

use prometheus::{Histogram, HistogramVec, IntCounterVec, register_histogram_vec, register_int_counter_vec};

use super::bool_label;
use crate::api::{Attributes, Operation};

pub(super) const BUCKETS: [f64; 6] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5];
const POLICY_BUCKETS: [f64; 5] = [5e-7, 0.001, 0.01, 0.1, 1.0];

struct Admission {
    plugin_seconds: HistogramVec,
    validating_policies: (IntCounterVec, HistogramVec),
    mutating_policies: (IntCounterVec, HistogramVec),
    pod_security_evaluations: IntCounterVec,
    pod_security_exemptions: IntCounterVec,
    pod_security_errors: IntCounterVec,
}

static ADMISSION: LazyLock<Admission> = LazyLock::new(|| {
    let new = "the name is valid and new";
    let policies = |kind: &str, labels: &[&str]| {
        let name = |end: &str| format!("apiserver_{kind}_admission_policy_check_{end}");
        let seconds = register_histogram_vec!(
            name("duration_seconds"),
            "How long a policy's evaluation took.",
            labels,
            POLICY_BUCKETS.to_vec()
        );
        (register_int_counter_vec!(name("total"), "Results of policies.", labels).expect(new), seconds.expect(new))
    };
    let pod_security = |name: &str, help: &str, more: &[&str]| {
        let labels = [&["request_operation", "resource", "subresource"], more].concat();
        register_int_counter_vec!(name, help, &labels).expect(new)
    };
    let exemptions = pod_security("pod_security_exemptions_total", "Requests that are exempt.", &[]);
    // As upstream, the usual series start at zero, so that a query sees the first exemption as an increase.
    for operation in ["create", "update"] {
        for resource in ["pod", "controller"] {
            exemptions.with_label_values(&[operation, resource, ""]);
        }
    }
    Admission {
        plugin_seconds: register_histogram_vec!(
            "apiserver_admission_controller_admission_duration_seconds",
            "How long a plugin took.",
            &["name", "type", "operation", "rejected"],
            BUCKETS.to_vec()
        )
        .expect(new),
        validating_policies: policies("validating", &["policy", "policy_binding", "error_type", "enforcement_action"]),
        mutating_policies: policies("mutating", &["policy", "policy_binding", "error_type"]),
        pod_security_evaluations: pod_security(
            "pod_security_evaluations_total",
            "Evaluations of a Pod Security Standard.",
            &["decision", "mode", "policy_level", "policy_version"],
        ),
        pod_security_exemptions: exemptions,
        pod_security_errors: pod_security("pod_security_errors_total", "Errors that hindered evaluation.", &["fatal"]),
    }
});

/// The series of one plugin in one step. As a `static` it looks each of them up only once.
pub struct PluginSeries {
    /// By operation, and by whether the request was rejected.
    seconds: [[OnceLock<Histogram>; 2]; 4],
}

impl PluginSeries {
    pub const fn new() -> Self {
        Self { seconds: [const { [const { OnceLock::new() }; 2] }; 4] }
    }

    /// `plugin` and `step` must be the same in every call.
    pub fn record(&self, plugin: &str, step: &str, operation: Operation, began: Instant, is_rejected: bool) {
        let labels = [plugin, step, operation.as_str(), bool_label(is_rejected)];
        let seconds = &self.seconds[operation as usize][usize::from(is_rejected)];
        seconds
            .get_or_init(|| ADMISSION.plugin_seconds.with_label_values(&labels))
            .observe(began.elapsed().as_secs_f64());
    }
}

/// Records a failed validation, for one of the binding's `validationActions`. As upstream, those that pass do not count.
pub fn validation_failed(policy: &str, binding: &str, action: &str, message: &str, took: Duration) {
    let labels = [policy, binding, error_type(Some(message)), &action.to_ascii_lowercase()];
    let (totals, seconds) = &ADMISSION.validating_policies;
    totals.with_label_values(&labels).inc();
    seconds.with_label_values(&labels).observe(took.as_secs_f64());
}

pub fn mutation(policy: &str, binding: &str, error: Option<&str>, took: Duration) {
    let labels = [policy, binding, error_type(error)];
    let (totals, seconds) = &ADMISSION.mutating_policies;
    totals.with_label_values(&labels).inc();
    seconds.with_label_values(&labels).observe(took.as_secs_f64());
}

fn error_type(message: Option<&str>) -> &'static str {
    match message {
        None => "no_error",
        Some(message) if message.starts_with("compilation") => "compile_error",
        Some(message) if message.starts_with("validation failed due to running out of cost budget") => "out_of_budget",
        Some(_) => "invalid_error",
    }
}

fn pod_security_labels(request: &Attributes) -> [&'static str; 3] {
    let subresource = match request.subresource.as_str() {
        "" => "",
        "ephemeralcontainers" => "ephemeralcontainers",
        _ => "other",
    };
    let operation = if request.is_create() { "create" } else { "update" };
    [operation, if request.resource == "pods" { "pod" } else { "controller" }, subresource]
}

/// `mode` is `enforce`, `audit` or `warn`.
pub fn pod_security_evaluation(request: &Attributes, is_allowed: bool, mode: &str, level: &str, version: &str) {
    let [operation, resource, subresource] = pod_security_labels(request);
    let labels = [operation, resource, subresource, if is_allowed { "allow" } else { "deny" }, mode, level, version];
    ADMISSION.pod_security_evaluations.with_label_values(&labels).inc();
}

pub fn pod_security_exemption(request: &Attributes) {
    ADMISSION.pod_security_exemptions.with_label_values(&pod_security_labels(request)).inc();
}

pub fn pod_security_error(request: &Attributes, is_fatal: bool) {
    let [operation, resource, subresource] = pod_security_labels(request);
    ADMISSION.pod_security_errors.with_label_values(&[operation, resource, subresource, bool_label(is_fatal)]).inc();
}
