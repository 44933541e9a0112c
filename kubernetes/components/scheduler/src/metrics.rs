//! Upstream's scheduler metrics, in the process's registry.

use std::{sync::LazyLock, time::Duration};

use prometheus::{
    Histogram, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, exponential_buckets, histogram_opts, opts,
    register_histogram, register_histogram_vec, register_int_counter, register_int_counter_vec, register_int_gauge_vec,
};

use crate::queue::Lengths;

/// The result of a scheduling attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Scheduled,
    Unschedulable,
    Error,
}

pub struct Metrics {
    attempts: IntCounterVec,
    attempt_seconds: HistogramVec,
    pub algorithm_seconds: Histogram,
    sli_seconds: HistogramVec,
    attempts_per_pod: Histogram,
    pending: IntGaugeVec,
    pub preemption_attempts: IntCounter,
    pub preemption_victims: Histogram,
    cache_size: IntGaugeVec,
}

pub static METRICS: LazyLock<Metrics> = LazyLock::new(|| {
    let registered = "each name is registered once";
    let buckets = |start: f64, count: usize| exponential_buckets(start, 2.0, count).expect("valid buckets");
    let labels = &["result", "profile"];
    Metrics {
        attempts: register_int_counter_vec!(
            opts!("scheduler_schedule_attempts_total", "Pods tried, by result"),
            labels
        )
        .expect(registered),
        attempt_seconds: register_histogram_vec!(
            histogram_opts!(
                "scheduler_scheduling_attempt_duration_seconds",
                "Time of a try: decision and binding",
                buckets(0.001, 15)
            ),
            labels
        )
        .expect(registered),
        algorithm_seconds: register_histogram!(histogram_opts!(
            "scheduler_scheduling_algorithm_duration_seconds",
            "Time of a decision",
            buckets(0.001, 15)
        ))
        .expect(registered),
        sli_seconds: register_histogram_vec!(
            histogram_opts!(
                "scheduler_pod_scheduling_sli_duration_seconds",
                "Time from a pod's arrival to its binding",
                buckets(0.01, 20)
            ),
            &["attempts"]
        )
        .expect(registered),
        attempts_per_pod: register_histogram!(histogram_opts!(
            "scheduler_pod_scheduling_attempts",
            "Tries until a pod had its node",
            buckets(1.0, 5)
        ))
        .expect(registered),
        pending: register_int_gauge_vec!(opts!("scheduler_pending_pods", "Pods without a node, by queue"), &["queue"])
            .expect(registered),
        preemption_attempts: register_int_counter!(opts!(
            "scheduler_preemption_attempts_total",
            "Times room was looked for"
        ))
        .expect(registered),
        preemption_victims: register_histogram!(histogram_opts!(
            "scheduler_preemption_victims",
            "Pods that had to go for one",
            buckets(1.0, 7)
        ))
        .expect(registered),
        cache_size: register_int_gauge_vec!(opts!("scheduler_cache_size", "Known objects, by type"), &["type"])
            .expect(registered),
    }
});

impl Metrics {
    pub fn record_attempt(&self, outcome: Outcome, profile: &str, time: Duration) {
        let result = match outcome {
            Outcome::Scheduled => "scheduled",
            Outcome::Unschedulable => "unschedulable",
            Outcome::Error => "error",
        };
        self.attempts.with_label_values(&[result, profile]).inc();
        self.attempt_seconds.with_label_values(&[result, profile]).observe(time.as_secs_f64());
    }

    pub fn record_scheduled(&self, attempts: u32, since_arrival: Duration) {
        let label = if attempts >= 15 { "15+".to_owned() } else { attempts.to_string() };
        self.sli_seconds.with_label_values(&[&label]).observe(since_arrival.as_secs_f64());
        self.attempts_per_pod.observe(f64::from(attempts));
    }

    pub fn set_sizes(&self, queue: Lengths, nodes: usize, pods: usize, assumed: usize) {
        let set = |gauges: &IntGaugeVec, name: &str, size: usize| gauges.with_label_values(&[name]).set(size as i64);
        set(&self.pending, "active", queue.active);
        set(&self.pending, "backoff", queue.backoff);
        set(&self.pending, "unschedulable", queue.unschedulable);
        set(&self.pending, "gated", queue.gated);
        set(&self.cache_size, "nodes", nodes);
        set(&self.cache_size, "pods", pods);
        set(&self.cache_size, "assumed_pods", assumed);
    }
}
