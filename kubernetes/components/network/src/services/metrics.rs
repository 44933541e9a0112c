//! kube-proxy's metrics.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use api_client::{Delta, Key, metrics::register};
use api_types::{
    ApiObject as _,
    discovery::{AddressType, EndpointSlice},
};
use parking_lot::Mutex;
use prometheus::{
    GaugeVec, HistogramOpts, HistogramVec, IntCounterVec, Opts, Registry, exponential_buckets, proto::MetricFamily,
};

use crate::kernel::Family;

/// When the pod or Service changed that made the controller write an EndpointSlice.
const TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";

pub struct Metrics {
    registry: Registry,
    duration: HistogramVec,
    full: HistogramVec,
    partial: HistogramVec,
    programming: HistogramVec,
    failures: IntCounterVec,
    updated: GaugeVec,
    queued: GaugeVec,
    no_local: GaugeVec,
    pub healthz_total: IntCounterVec,
    pub livez_total: IntCounterVec,
    started: SystemTime,
    /// For each changed EndpointSlice, the earliest trigger time that has not reached the kernel.
    triggers: Mutex<BTreeMap<Key, (Family, SystemTime)>>,
}

impl Default for Metrics {
    fn default() -> Self {
        let registry = Registry::new();
        let options = |name: &str, help: &str| Opts::new(name, help).namespace("kubeproxy");
        let histogram = |name: &str, help: &str, buckets: Vec<f64>| {
            let options = HistogramOpts::from(options(name, help)).buckets(buckets);
            register(&registry, HistogramVec::new(options, &["ip_family"]))
        };
        let duration = |name, help| histogram(name, help, exponential_buckets(0.001, 2.0, 15).expect("they increase"));
        let gauge = |name, help, labels: &[&str]| register(&registry, GaugeVec::new(options(name, help), labels));
        let counter = |name, help, label| register(&registry, IntCounterVec::new(options(name, help), &[label]));
        let seconds = (1..60).chain((60..120).step_by(5)).chain((120..=300).step_by(30)).map(f64::from);
        Self {
            duration: duration("sync_proxy_rules_duration_seconds", "Seconds to bring a change to the kernel"),
            full: duration("sync_full_proxy_rules_duration_seconds", "Seconds to write the whole table"),
            partial: duration("sync_partial_proxy_rules_duration_seconds", "Seconds to write what changed"),
            programming: histogram(
                "network_programming_duration_seconds",
                "Seconds from the change of a pod or Service until the kernel has its endpoints",
                [0.25, 0.5].into_iter().chain(seconds).collect(),
            ),
            failures: counter(
                "sync_proxy_rules_nftables_sync_failures_total",
                "Changes that the kernel refused",
                "ip_family",
            ),
            updated: gauge(
                "sync_proxy_rules_last_timestamp_seconds",
                "When the kernel last took a change",
                &["ip_family"],
            ),
            queued: gauge(
                "sync_proxy_rules_last_queued_timestamp_seconds",
                "When a change was last seen",
                &["ip_family"],
            ),
            no_local: gauge(
                "sync_proxy_rules_no_local_endpoints_total",
                "Services with a Local traffic policy and no endpoint on this node",
                &["ip_family", "traffic_policy"],
            ),
            healthz_total: counter("proxy_healthz_total", "Answers of /healthz", "code"),
            livez_total: counter("proxy_livez_total", "Answers of /livez", "code"),
            started: SystemTime::now(),
            triggers: Mutex::default(),
            registry,
        }
    }
}

impl Metrics {
    pub fn gather(&self) -> Vec<MetricFamily> {
        self.registry.gather()
    }

    pub fn queued(&self, families: &[Family]) {
        families.iter().for_each(|family| self.queued.with_label_values(&[label(*family)]).set(unix_now()));
    }

    /// Notes a new trigger time for the next sync. As upstream, one from before the proxy's start does not count.
    pub fn slice_changed(&self, delta: &Delta<EndpointSlice>) {
        let Some(slice) = &delta.new else { return };
        let trigger = slice.annotation(TRIGGER_TIME);
        if trigger == delta.old.as_ref().and_then(|old| old.annotation(TRIGGER_TIME)) {
            return;
        }
        let family = if slice.address_type == AddressType::IPv6 { Family::V6 } else { Family::V4 };
        if let Some(time) = trigger.and_then(schema::time::parse).map(SystemTime::from)
            && time > self.started
        {
            self.triggers.lock().entry(delta.key()).or_insert((family, time));
        }
    }

    pub fn synced(&self, families: &[Family], took: Duration, is_full_sync: bool) {
        for family in families.iter().copied().map(label) {
            self.duration.with_label_values(&[family]).observe(took.as_secs_f64());
            let kind = if is_full_sync { &self.full } else { &self.partial };
            kind.with_label_values(&[family]).observe(took.as_secs_f64());
            self.updated.with_label_values(&[family]).set(unix_now());
        }
        let triggers = std::mem::take(&mut *self.triggers.lock());
        for (family, time) in triggers.into_values() {
            let took = time.elapsed().unwrap_or_default();
            self.programming.with_label_values(&[label(family)]).observe(took.as_secs_f64());
        }
    }

    pub fn failed(&self, families: &[Family]) {
        families.iter().for_each(|family| self.failures.with_label_values(&[label(*family)]).inc());
    }

    /// Records how many ports with a `Local` internal or external traffic policy have no local endpoint.
    pub fn without_endpoints(&self, family: Family, internal: usize, external: usize) {
        for (policy, count) in [("internal", internal), ("external", external)] {
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            self.no_local.with_label_values(&[label(family), policy]).set(count.into());
        }
    }
}

fn label(family: Family) -> &'static str {
    match family {
        Family::V4 => "IPv4",
        Family::V6 => "IPv6",
    }
}

fn unix_now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}
