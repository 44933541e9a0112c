//! Upstream's work queue and Job metrics, in the process's registry.

use std::sync::LazyLock;

use prometheus::{
    Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, exponential_buckets, histogram_opts,
    opts, register_histogram_vec, register_int_counter_vec, register_int_gauge_vec,
};

struct All {
    depth: IntGaugeVec,
    adds: IntCounterVec,
    retries: IntCounterVec,
    queue_duration: HistogramVec,
    work_duration: HistogramVec,
    leads: IntGaugeVec,
}

static ALL: LazyLock<All> = LazyLock::new(|| {
    let registered = "each name is registered once";
    let buckets = exponential_buckets(1e-8, 10.0, 10).expect("valid buckets");
    let seconds = |name: &str, text: &str| {
        register_histogram_vec!(histogram_opts!(name, text, buckets.clone()), &["name"]).expect(registered)
    };
    All {
        depth: register_int_gauge_vec!(opts!("workqueue_depth", "Keys that wait for a worker"), &["name"])
            .expect(registered),
        adds: register_int_counter_vec!(opts!("workqueue_adds_total", "Keys added"), &["name"]).expect(registered),
        retries: register_int_counter_vec!(opts!("workqueue_retries_total", "Keys tried again"), &["name"])
            .expect(registered),
        queue_duration: seconds("workqueue_queue_duration_seconds", "Time a key waits for a worker"),
        work_duration: seconds("workqueue_work_duration_seconds", "Time a key takes its worker"),
        leads: register_int_gauge_vec!(opts!("leader_election_master_status", "1 while this process leads"), &["name"])
            .expect(registered),
    }
});

/// The metrics of one work queue.
pub struct Metrics {
    pub depth: IntGauge,
    pub adds: IntCounter,
    pub retries: IntCounter,
    pub queue_duration: Histogram,
    pub work_duration: Histogram,
}

/// The gauge that is 1 while this process holds the named lease.
pub fn leads(name: &str) -> IntGauge {
    ALL.leads.with_label_values(&[name])
}

/// A counter that a successful write increases.
#[derive(Clone, Copy, Debug)]
pub enum Counter {
    /// Its labels are the completion mode, result and reason.
    JobsFinished,
    /// Its labels are the completion mode and result.
    JobPodsFinished,
}

static JOBS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let options = opts!("job_controller_jobs_finished_total", "Jobs that have ended");
    register_int_counter_vec!(options, &["completion_mode", "result", "reason"]).expect("registered once")
});
static JOB_PODS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let options = opts!("job_controller_job_pods_finished_total", "Pods of Jobs that have ended and are counted");
    register_int_counter_vec!(options, &["completion_mode", "result"]).expect("registered once")
});

impl Counter {
    pub fn add(self, labels: &[&str], count: u64) {
        let counters = match self {
            Self::JobsFinished => &JOBS,
            Self::JobPodsFinished => &JOB_PODS,
        };
        counters.with_label_values(labels).inc_by(count);
    }
}

impl Metrics {
    pub fn of(name: &str) -> Self {
        Self {
            depth: ALL.depth.with_label_values(&[name]),
            adds: ALL.adds.with_label_values(&[name]),
            retries: ALL.retries.with_label_values(&[name]),
            queue_duration: ALL.queue_duration.with_label_values(&[name]),
            work_duration: ALL.work_duration.with_label_values(&[name]),
        }
    }
}
