//! Prometheus metrics, with the names that upstream's kube-apiserver uses.

pub mod alerts;
mod health;
pub mod steps;

use std::time::Duration;

use prometheus::{
    Encoder, HistogramOpts, HistogramVec, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder,
};

use crate::api::{RequestInfo, VERSION, Verb};

const REQUEST_LABELS: [&str; 7] = ["component", "group", "resource", "scope", "subresource", "verb", "version"];
const DURATION_BUCKETS: [f64; 20] =
    [0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 30.0];

pub struct Metrics {
    all: Registry,
    pub health: health::Health,
    requests: IntCounterVec,
    terminations: IntCounterVec,
    deprecated: IntGaugeVec,
    seconds: HistogramVec,
    sli_seconds: HistogramVec,
    inflight: IntGaugeVec,
    long_running: IntGaugeVec,
    objects: IntGaugeVec,
    stored: IntGaugeVec,
    store_bytes: IntGaugeVec,
}

/// The metric labels of a request.
pub struct Labels<'a> {
    info: &'a RequestInfo,
    /// Unknown resources get empty labels; otherwise clients could create unbounded series.
    is_served: bool,
    is_deprecated: bool,
    verb: &'static str,
    scope: &'static str,
}

impl<'a> Labels<'a> {
    pub fn new(info: &'a RequestInfo, is_apply: bool, is_served: bool, is_deprecated: bool) -> Labels<'a> {
        let verb = match info.verb {
            _ if matches!(info.subresource.as_str(), "exec" | "attach" | "portforward" | "proxy") => "CONNECT",
            Verb::Get | Verb::Head => "GET",
            Verb::List => "LIST",
            Verb::Watch => "WATCH",
            Verb::Create | Verb::Post => "POST",
            Verb::Update | Verb::Put => "PUT",
            Verb::Patch if is_apply => "APPLY",
            Verb::Patch => "PATCH",
            Verb::Delete => "DELETE",
            Verb::DeleteCollection => "DELETECOLLECTION",
            Verb::Options => "OPTIONS",
        };
        let scope = match (info.is_resource, info.name.is_empty(), info.namespace.is_empty()) {
            (false, ..) => "",
            (true, false, _) => "resource",
            _ if info.verb == Verb::Create => "resource",
            (true, true, false) => "namespace",
            (true, true, true) => "cluster",
        };
        Labels { info, is_served, is_deprecated, verb, scope }
    }

    fn values(&self) -> [&str; 7] {
        let info = self.info;
        if !self.is_served {
            return ["", "", "", "", "", self.verb, ""];
        }
        ["apiserver", &info.group, &info.resource, self.scope, &info.subresource, self.verb, &info.version]
    }
}

impl Default for Metrics {
    fn default() -> Metrics {
        let all = Registry::new();
        let gauge = |name: &str, help: &str, labels: &[&str]| {
            let gauge = IntGaugeVec::new(Opts::new(name, help), labels).expect("the name is valid");
            all.register(Box::new(gauge.clone())).expect("the name is new");
            gauge
        };
        let histogram = |name: &str, help: &str| {
            let options = HistogramOpts::new(name, help).buckets(DURATION_BUCKETS.to_vec());
            let histogram = HistogramVec::new(options, &REQUEST_LABELS).expect("the name is valid");
            all.register(Box::new(histogram.clone())).expect("the name is new");
            histogram
        };
        let counter = |name: &str, help: &str, more: &[&str]| {
            let counter = IntCounterVec::new(Opts::new(name, help), &[&REQUEST_LABELS, more].concat())
                .expect("the name is valid");
            all.register(Box::new(counter.clone())).expect("the name is new");
            counter
        };
        let build = gauge("kubernetes_build_info", "The version that is served.", &["major", "minor", "git_version"]);
        build.with_label_values(&["1", "36", VERSION]).set(1);
        Metrics {
            health: health::Health::default(),
            requests: counter("apiserver_request_total", "Requests that were answered.", &["code", "dry_run"]),
            terminations: counter(
                "apiserver_request_terminations_total",
                "Requests that were sent away or given up.",
                &["code"],
            ),
            deprecated: gauge(
                "apiserver_requested_deprecated_apis",
                "1 for a deprecated resource that was asked for.",
                &["group", "version", "resource", "subresource", "removed_release"],
            ),
            seconds: histogram("apiserver_request_duration_seconds", "How long an answer took."),
            sli_seconds: histogram(
                "apiserver_request_sli_duration_seconds",
                "How long an answer took, without admission and its webhooks.",
            ),
            inflight: gauge(
                "apiserver_current_inflight_requests",
                "Requests that are being answered.",
                &["request_kind"],
            ),
            long_running: gauge(
                "apiserver_longrunning_requests",
                "Watches, logs and streams that go on.",
                &REQUEST_LABELS,
            ),
            objects: gauge("apiserver_storage_objects", "Objects that are stored.", &["resource"]),
            stored: gauge("apiserver_resource_objects", "Objects that are stored.", &["group", "resource"]),
            store_bytes: gauge(
                "apiserver_storage_size_bytes",
                "What the store takes on its disk.",
                &["storage_cluster_id"],
            ),
            all,
        }
    }
}

/// A guard that increments a gauge and decrements it on drop.
pub struct GaugeGuard(IntGauge);

impl GaugeGuard {
    fn new(gauge: IntGauge) -> GaugeGuard {
        gauge.inc();
        GaugeGuard(gauge)
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Metrics {
    pub fn begin(&self, is_write: bool) -> GaugeGuard {
        GaugeGuard::new(self.inflight.with_label_values(&[if is_write { "mutating" } else { "readOnly" }]))
    }

    /// Records a completed request. `admission` is the part of `took` that was spent in admission.
    pub fn answered(&self, labels: &Labels<'_>, code: u16, [took, admission]: [Duration; 2], is_dry_run: bool) {
        let values = labels.values();
        let code = code.to_string();
        let mut all = values.to_vec();
        all.extend([code.as_str(), if is_dry_run { "All" } else { "" }]);
        self.requests.with_label_values(&all).inc();
        if labels.verb != "WATCH" && labels.verb != "CONNECT" {
            self.seconds.with_label_values(&values).observe(took.as_secs_f64());
            self.sli_seconds.with_label_values(&values).observe(took.saturating_sub(admission).as_secs_f64());
        }
        if labels.is_deprecated {
            let info = labels.info;
            self.deprecated
                .with_label_values(&[&info.group, &info.version, &info.resource, &info.subresource, ""])
                .set(1);
        }
    }

    /// Records a request that the server terminated to protect itself.
    pub fn terminated(&self, labels: &Labels<'_>, code: u16) {
        self.terminations.with_label_values(&[&labels.values()[..], &[&code.to_string()]].concat()).inc();
    }

    /// Counts a long-running request until the returned guard is dropped.
    pub fn watching(&self, labels: &Labels<'_>) -> GaugeGuard {
        GaugeGuard::new(self.long_running.with_label_values(&labels.values()))
    }

    pub fn count(&self, group: &str, resource: &str, objects: i64) {
        let qualified = crate::api::qualified(group, resource);
        self.objects.with_label_values(&[qualified.as_str()]).set(objects);
        self.stored.with_label_values(&[group, resource]).set(objects);
    }

    pub fn store_size(&self, bytes: i64) {
        self.store_bytes.with_label_values(&["etcd-0"]).set(bytes);
    }

    pub fn text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        let encoder = TextEncoder::new();
        encoder
            .encode(&[self.all.gather(), prometheus::gather()].concat(), &mut text)
            .expect("writing to a Vec cannot fail");
        text
    }
}
