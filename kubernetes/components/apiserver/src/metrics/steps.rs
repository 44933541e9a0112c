//! Process-wide metrics for the stages of a request: flow control, admission, encryption and storage.

use std::{sync::LazyLock, time::Instant};

use prometheus::{
    HistogramVec, IntCounterVec, IntGaugeVec, exponential_buckets, register_histogram_vec, register_int_counter_vec,
    register_int_gauge_vec,
};

use super::{DURATION_BUCKETS, GaugeGuard, admission, bool_label};
use crate::api::{Attributes, qualified};

const WEBHOOK_BUCKETS: [f64; 8] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];
const WAIT_BUCKETS: [f64; 13] = [0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0];

struct Steps {
    store_seconds: HistogramVec,
    store_requests: IntCounterVec,
    store_errors: IntCounterVec,
    transformations: IntCounterVec,
    transformation_seconds: HistogramVec,
    cached_lists: IntCounterVec,
    history_reads: IntCounterVec,
    decode_errors: IntCounterVec,
    admission_seconds: HistogramVec,
    webhook_seconds: HistogramVec,
    webhook_rejections: IntCounterVec,
    waiting: IntGaugeVec,
    waited_seconds: HistogramVec,
    executing: IntGaugeVec,
    dispatched: IntCounterVec,
    rejected: IntCounterVec,
    /// The nominal, lower and upper seat limits of each priority level.
    seats: [IntGaugeVec; 3],
}

static STEPS: LazyLock<Steps> = LazyLock::new(|| {
    let new = "the name is valid and new";
    let counter = |name: &str, help: &str, labels: &[&str]| register_int_counter_vec!(name, help, labels).expect(new);
    let gauge = |name: &str, help: &str, labels: &[&str]| register_int_gauge_vec!(name, help, labels).expect(new);
    let seconds = |name: &str, help: &str, labels: &[&str], buckets: &[f64]| {
        register_histogram_vec!(name, help, labels, buckets.to_vec()).expect(new)
    };
    let store = ["operation", "group", "resource"];
    let flow = ["flow_schema", "priority_level"];
    Steps {
        store_seconds: seconds("etcd_request_duration_seconds", "How long the store took.", &store, &DURATION_BUCKETS),
        store_requests: counter("etcd_requests_total", "Requests to the store.", &store),
        store_errors: counter("etcd_request_errors_total", "Requests to the store that failed.", &store),
        transformations: counter(
            "apiserver_storage_transformation_operations_total",
            "Values that were encrypted or decrypted.",
            &["transformation_type", "transformer_prefix", "resource", "status"],
        ),
        transformation_seconds: seconds(
            "apiserver_storage_transformation_duration_seconds",
            "How long encrypting or decrypting a value took.",
            &["transformation_type", "transformer_prefix"],
            &exponential_buckets(5e-6, 2.0, 25).expect("the buckets increase"),
        ),
        cached_lists: counter("apiserver_cache_list_total", "Lists that were answered through the index.", &store[1..]),
        decode_errors: counter(
            "apiserver_storage_decode_errors_total",
            "Stored objects that the server's own informers could not decode.",
            &store[1..],
        ),
        history_reads: counter(
            "apiserver_watch_history_reads_total",
            "Reads of past events from the store, for watches that are behind.",
            &store[1..],
        ),
        admission_seconds: seconds(
            "apiserver_admission_step_admission_duration_seconds",
            "How long all plugins took.",
            &["type", "operation", "rejected"],
            &admission::BUCKETS,
        ),
        webhook_seconds: seconds(
            "apiserver_admission_webhook_admission_duration_seconds",
            "How long a webhook took.",
            &["name", "type", "operation", "rejected"],
            &WEBHOOK_BUCKETS,
        ),
        webhook_rejections: counter(
            "apiserver_admission_webhook_rejection_count",
            "Writes that ended at a webhook.",
            &["name", "type", "operation", "error_type", "rejection_code"],
        ),
        waiting: gauge("apiserver_flowcontrol_current_inqueue_requests", "Requests that wait for a seat.", &flow),
        waited_seconds: seconds(
            "apiserver_flowcontrol_request_wait_duration_seconds",
            "How long a request waited for a seat.",
            &["flow_schema", "priority_level", "execute"],
            &WAIT_BUCKETS,
        ),
        executing: gauge("apiserver_flowcontrol_current_executing_requests", "Requests that have a seat.", &flow),
        seats: [
            gauge("apiserver_flowcontrol_nominal_limit_seats", "A level's part of all seats.", &flow[1..]),
            gauge("apiserver_flowcontrol_lower_limit_seats", "Seats that a level never lends.", &flow[1..]),
            gauge(
                "apiserver_flowcontrol_upper_limit_seats",
                "Seats that a level may have, with borrowed ones.",
                &flow[1..],
            ),
        ],
        dispatched: counter("apiserver_flowcontrol_dispatched_requests_total", "Requests that got a seat.", &flow),
        rejected: counter(
            "apiserver_flowcontrol_rejected_requests_total",
            "Requests that got no seat.",
            &["flow_schema", "priority_level", "reason"],
        ),
    }
});

pub fn store(operation: &str, (group, resource): (&str, &str), began: Instant, has_failed: bool) {
    let labels = [operation, group, resource];
    STEPS.store_seconds.with_label_values(&labels).observe(began.elapsed().as_secs_f64());
    STEPS.store_requests.with_label_values(&labels).inc();
    if has_failed {
        STEPS.store_errors.with_label_values(&labels).inc();
    }
}

/// `direction` is `to_storage` or `from_storage`. Without `began` nothing is recorded.
pub fn transformation(
    direction: &str,
    prefix: &str,
    (group, resource): (&str, &str),
    began: Option<Instant>,
    is_ok: bool,
) {
    let Some(began) = began else { return };
    let status = if is_ok { "OK" } else { "unknown-non-grpc" };
    STEPS.transformations.with_label_values(&[direction, prefix, &qualified(group, resource), status]).inc();
    STEPS.transformation_seconds.with_label_values(&[direction, prefix]).observe(began.elapsed().as_secs_f64());
}

pub fn cached_list(group: &str, resource: &str) {
    STEPS.cached_lists.with_label_values(&[group, resource]).inc();
}

pub fn decode_error((group, resource): (&str, &str)) {
    STEPS.decode_errors.with_label_values(&[group, resource]).inc();
}

pub fn history_read((group, resource): (&str, &str)) {
    STEPS.history_reads.with_label_values(&[group, resource]).inc();
}

pub fn admission(is_mutating: bool, write: &Attributes, began: Instant, is_rejected: bool) {
    let labels = [if is_mutating { "admit" } else { "validate" }, write.operation.as_str(), bool_label(is_rejected)];
    STEPS.admission_seconds.with_label_values(&labels).observe(began.elapsed().as_secs_f64());
}

/// Records a webhook call. `rejection` is the error type and the status code that the client gets.
pub fn webhook(name: &str, is_mutating: bool, write: &Attributes, began: Instant, rejection: Option<(&str, u16)>) {
    let step = if is_mutating { "admit" } else { "validating" };
    let operation = write.operation.as_str();
    let labels = [name, step, operation, bool_label(rejection.is_some())];
    STEPS.webhook_seconds.with_label_values(&labels).observe(began.elapsed().as_secs_f64());
    if let Some((error, code)) = rejection {
        STEPS.webhook_rejections.with_label_values(&[name, step, operation, error, &code.min(600).to_string()]).inc();
    }
}

/// Sets the nominal, lower and upper seat limits of all priority levels.
pub fn levels<'a>(levels: impl Iterator<Item = (&'a str, [usize; 3])>) {
    STEPS.seats.iter().for_each(IntGaugeVec::reset);
    for (level, seats) in levels {
        STEPS.seats.iter().zip(seats).for_each(|(gauge, seats)| gauge.with_label_values(&[level]).set(seats as i64));
    }
}

pub fn waiting(schema: &str, level: &str) -> GaugeGuard {
    GaugeGuard::new(STEPS.waiting.with_label_values(&[schema, level]))
}

pub fn record_dispatch(schema: &str, level: &str, began: Instant) -> GaugeGuard {
    STEPS.waited_seconds.with_label_values(&[schema, level, "true"]).observe(began.elapsed().as_secs_f64());
    STEPS.dispatched.with_label_values(&[schema, level]).inc();
    GaugeGuard::new(STEPS.executing.with_label_values(&[schema, level]))
}

pub fn record_rejection(schema: &str, level: &str, began: Instant, reason: &str) {
    STEPS.waited_seconds.with_label_values(&[schema, level, "false"]).observe(began.elapsed().as_secs_f64());
    STEPS.rejected.with_label_values(&[schema, level, reason]).inc();
}
