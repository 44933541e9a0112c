//! The `apiserver_request_*` and `apiserver_response_sizes` series.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
    sync::OnceLock,
    time::Duration,
};

use api_client::{Body, metrics::register};
use http::{Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
};

use super::{DURATION_BUCKETS, GaugeGuard};
use crate::api::{RequestInfo, Verb};

const LABELS: [&str; 7] = ["component", "group", "resource", "scope", "subresource", "verb", "version"];
const SIZE_BUCKETS: [f64; 7] = [1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];
const COMMON_CODES: [StatusCode; 4] =
    [StatusCode::OK, StatusCode::CREATED, StatusCode::NOT_FOUND, StatusCode::CONFLICT];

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

pub struct Requests {
    totals: IntCounterVec,
    terminations: IntCounterVec,
    deprecated: IntGaugeVec,
    seconds: HistogramVec,
    sli_seconds: HistogramVec,
    sizes: HistogramVec,
    /// Reads, then writes.
    inflight: [IntGauge; 2],
    long_running: IntGaugeVec,
    /// By a hash of the labels, as in the `prometheus` crate. A request finds all of its series with one lookup.
    series: RwLock<HashMap<u64, Series>>,
    hasher: RandomState,
}

/// The series of one set of labels. Each appears with its first sample.
#[derive(Default)]
struct Series {
    totals: [OnceLock<IntCounter>; COMMON_CODES.len()],
    seconds: OnceLock<[Histogram; 2]>,
    sizes: OnceLock<Histogram>,
}

impl Requests {
    pub fn new(registry: &Registry) -> Requests {
        let gauge = |name: &str, help: &str, labels: &[&str]| {
            register(registry, IntGaugeVec::new(Opts::new(name, help), labels))
        };
        let histogram = |name: &str, help: &str, buckets: &[f64], more: &[&str]| {
            let options = HistogramOpts::new(name, help).buckets(buckets.to_vec());
            register(registry, HistogramVec::new(options, &[&LABELS, more].concat()))
        };
        let counter = |name: &str, help: &str, more: &[&str]| {
            register(registry, IntCounterVec::new(Opts::new(name, help), &[&LABELS, more].concat()))
        };
        let inflight =
            gauge("apiserver_current_inflight_requests", "Requests that are being answered.", &["request_kind"]);
        Requests {
            totals: counter("apiserver_request_total", "Requests that were answered.", &["code", "dry_run"]),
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
            seconds: histogram(
                "apiserver_request_duration_seconds",
                "How long an answer took.",
                &DURATION_BUCKETS,
                &["dry_run"],
            ),
            sli_seconds: histogram(
                "apiserver_request_sli_duration_seconds",
                "How long an answer took, without admission and its webhooks.",
                &DURATION_BUCKETS[2..],
                &[],
            ),
            sizes: histogram("apiserver_response_sizes", "Bytes in the responses to reads.", &SIZE_BUCKETS, &[]),
            inflight: ["readOnly", "mutating"].map(|kind| inflight.with_label_values(&[kind])),
            long_running: gauge("apiserver_longrunning_requests", "Watches, logs and streams that go on.", &LABELS),
            series: RwLock::default(),
            hasher: RandomState::new(),
        }
    }

    pub fn begin(&self, is_write: bool) -> GaugeGuard {
        GaugeGuard::new(self.inflight[usize::from(is_write)].clone())
    }

    /// Records a request whose response is ready. `admission` is the part of `took` that was spent in admission.
    pub fn answered(
        &self,
        labels: &Labels<'_>,
        response: &mut Response<Body>,
        [took, admission]: [Duration; 2],
        is_dry_run: bool,
    ) {
        let values = labels.values();
        let code = response.status();
        let dry_run = if is_dry_run { "All" } else { "" };
        let series = self.series(self.hasher.hash_one((values, is_dry_run)));
        let total = || self.totals.with_label_values(&[&values[..], &[code.as_str(), dry_run]].concat());
        match COMMON_CODES.iter().position(|common| *common == code) {
            Some(index) => series.totals[index].get_or_init(total).inc(),
            None => total().inc(),
        }
        if labels.verb != "WATCH" && labels.verb != "CONNECT" {
            let [whole, sli] = series.seconds.get_or_init(|| {
                let whole = self.seconds.with_label_values(&[&values[..], &[dry_run]].concat());
                [whole, self.sli_seconds.with_label_values(&values)]
            });
            whole.observe(took.as_secs_f64());
            sli.observe(took.saturating_sub(admission).as_secs_f64());
        }
        if labels.verb == "GET" || labels.verb == "LIST" {
            observe_size(series.sizes.get_or_init(|| self.sizes.with_label_values(&values)), response.body_mut());
        }
        if labels.is_deprecated {
            let info = labels.info;
            self.deprecated
                .with_label_values(&[info.group.as_str(), &info.version, &info.resource, &info.subresource, ""])
                .set(1);
        }
    }

    fn series(&self, hash: u64) -> MappedRwLockReadGuard<'_, Series> {
        RwLockReadGuard::try_map(self.series.read(), |all| all.get(&hash)).unwrap_or_else(|unlock| {
            drop(unlock);
            self.series.write().entry(hash).or_default();
            RwLockReadGuard::map(self.series.read(), |all| &all[&hash])
        })
    }

    /// Records a request that the server terminated to protect itself.
    pub fn terminated(&self, labels: &Labels<'_>, code: u16) {
        self.terminations.with_label_values(&[&labels.values()[..], &[&code.to_string()]].concat()).inc();
    }

    /// Counts a long-running request until the returned guard is dropped.
    pub fn watching(&self, labels: &Labels<'_>) -> GaugeGuard {
        GaugeGuard::new(self.long_running.with_label_values(&labels.values()))
    }
}

/// A body of unknown size is counted while it is sent, and observed when it is dropped.
fn observe_size(sizes: &Histogram, body: &mut Body) {
    if let Some(bytes) = body.size_hint().exact() {
        return sizes.observe(bytes as f64);
    }
    let mut sent = Sent { sizes: sizes.clone(), bytes: 0 };
    let counted = std::mem::take(body).map_frame(move |frame| {
        sent.add(frame.data_ref().map_or(0, bytes::Bytes::len));
        frame
    });
    *body = counted.boxed_unsync();
}

struct Sent {
    sizes: Histogram,
    bytes: usize,
}

impl Sent {
    fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        self.sizes.observe(self.bytes as f64);
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;

    #[tokio::test]
    async fn whole_and_streamed_bodies_are_measured() {
        let sizes = Histogram::with_opts(HistogramOpts::new("sizes", "Sizes.")).unwrap();
        observe_size(&sizes, &mut api_client::body("12345"));
        let chunks = stream::iter(["12", "345", "67"].map(|chunk| Ok(Frame::data(bytes::Bytes::from(chunk)))));
        let mut streamed: Body = StreamBody::new(chunks).boxed_unsync();
        observe_size(&sizes, &mut streamed);
        assert_eq!(streamed.collect().await.unwrap().to_bytes(), "1234567");
        assert_eq!((sizes.get_sample_count(), sizes.get_sample_sum() as u64), (2, 12));
    }
}
