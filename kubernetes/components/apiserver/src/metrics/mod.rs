//! Prometheus metrics, with the names, labels and buckets of upstream's kube-apiserver.

pub mod admission;
pub mod alerts;
pub mod authentication;
pub mod authorization;
pub mod encryption;
mod health;
pub mod manifests;
mod refusals;
mod requests;
pub mod steps;

use api_client::metrics::{Pages, encode, register};
use prometheus::{IntGauge, IntGaugeVec, Opts, Registry};

use self::requests::Requests;
pub use self::{refusals::Refusal, requests::Labels};
use crate::api::VERSION;

const DURATION_BUCKETS: [f64; 23] = [
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0,
    45.0, 60.0,
];

pub struct Metrics {
    all: Registry,
    pub health: health::Health,
    pub requests: Requests,
    /// The embedding program's pages below `/metrics/`.
    pub pages: Pages,
    objects: IntGaugeVec,
    stored: IntGaugeVec,
    store_bytes: IntGaugeVec,
}

impl Default for Metrics {
    fn default() -> Metrics {
        std::sync::LazyLock::force(&refusals::REFUSALS);
        let all = Registry::new();
        let gauge =
            |name: &str, help: &str, labels: &[&str]| register(&all, IntGaugeVec::new(Opts::new(name, help), labels));
        let build = gauge("kubernetes_build_info", "The version that is served.", &["major", "minor", "git_version"]);
        build.with_label_values(&[schema::version::MAJOR, schema::version::MINOR, VERSION]).set(1);
        Metrics {
            health: health::Health::default(),
            requests: Requests::new(&all),
            pages: Pages::default(),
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
    pub fn count(&self, group: &str, resource: &str, objects: i64) {
        let qualified = crate::api::qualified(group, resource);
        self.objects.with_label_values(&[qualified.as_str()]).set(objects);
        self.stored.with_label_values(&[group, resource]).set(objects);
    }

    pub(crate) fn store_size(&self, bytes: i64) {
        self.store_bytes.with_label_values(&["etcd-0"]).set(bytes);
    }

    pub fn text(&self) -> String {
        encode([self.all.gather(), prometheus::gather()].concat())
    }
}

fn bool_label(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}
