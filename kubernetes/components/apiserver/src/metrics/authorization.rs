//! Process-wide metrics of the authorizers.

use std::{sync::LazyLock, time::Duration};

use prometheus::{HistogramVec, IntCounter, IntCounterVec, register_histogram_vec, register_int_counter_vec};

const WEBHOOK_BUCKETS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

struct Authorization {
    decisions: IntCounterVec,
    calls: IntCounterVec,
    call_seconds: HistogramVec,
    failed_open: IntCounterVec,
    exclusions: IntCounterVec,
    condition_errors: IntCounterVec,
}

static AUTHORIZATION: LazyLock<Authorization> = LazyLock::new(|| {
    let new = "the name is valid and new";
    let counter = |name: &str, help: &str, labels: &[&str]| register_int_counter_vec!(name, help, labels).expect(new);
    Authorization {
        decisions: counter(
            "apiserver_authorization_decisions_total",
            "Requests that an authorizer allowed or denied.",
            &["type", "name", "decision"],
        ),
        calls: counter(
            "apiserver_authorization_webhook_evaluations_total",
            "Calls of authorization webhooks.",
            &["name", "result"],
        ),
        call_seconds: register_histogram_vec!(
            "apiserver_authorization_webhook_duration_seconds",
            "How long an authorization webhook took.",
            &["name", "result"],
            WEBHOOK_BUCKETS.to_vec()
        )
        .expect(new),
        failed_open: counter(
            "apiserver_authorization_webhook_evaluations_fail_open_total",
            "Failed calls after which the next authorizer was asked.",
            &["name", "result"],
        ),
        exclusions: counter(
            "apiserver_authorization_match_condition_exclusions_total",
            "Requests for which match conditions skipped a webhook.",
            &["type", "name"],
        ),
        condition_errors: counter(
            "apiserver_authorization_match_condition_evaluation_errors_total",
            "Requests for which a match condition failed.",
            &["type", "name"],
        ),
    }
});

/// The decisions of one authorizer. Its series are looked up once, because every request counts.
pub struct Decisions {
    pub allowed: IntCounter,
    pub denied: IntCounter,
}

impl Decisions {
    pub fn of(kind: &str, name: &str) -> Decisions {
        let series = |decision: &str| AUTHORIZATION.decisions.with_label_values(&[kind, name, decision]);
        Decisions { allowed: series("allowed"), denied: series("denied") }
    }
}

/// `result` is `success`, `timeout` or `error`.
pub fn webhook_called(name: &str, result: &str, took: Duration) {
    AUTHORIZATION.calls.with_label_values(&[name, result]).inc();
    AUTHORIZATION.call_seconds.with_label_values(&[name, result]).observe(took.as_secs_f64());
}

pub fn webhook_failed_open(name: &str, result: &str) {
    AUTHORIZATION.failed_open.with_label_values(&[name, result]).inc();
}

pub fn webhook_excluded(name: &str) {
    AUTHORIZATION.exclusions.with_label_values(&["Webhook", name]).inc();
}

pub fn condition_failed(name: &str) {
    AUTHORIZATION.condition_errors.with_label_values(&["Webhook", name]).inc();
}
