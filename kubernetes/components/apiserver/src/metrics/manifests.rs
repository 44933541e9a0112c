//! Process-wide metrics of the admission plugins' static manifests.

use std::{
    sync::LazyLock,
    time::{SystemTime, UNIX_EPOCH},
};

use prometheus::{
    GaugeVec, IntCounterVec, IntGaugeVec, register_gauge_vec, register_int_counter_vec, register_int_gauge_vec,
};

/// Written in parts, because the generator of the manual would take the whole for the name of a metric.
pub(super) const SERVER_LABEL: &str = concat!("apiserver", "_id_hash");

struct Manifests {
    reloads: IntCounterVec,
    reload_time: GaugeVec,
    applied: IntGaugeVec,
}

static MANIFESTS: LazyLock<Manifests> = LazyLock::new(|| {
    let new = "the name is valid and new";
    let labels = ["status", "plugin", SERVER_LABEL];
    Manifests {
        reloads: register_int_counter_vec!(
            "apiserver_manifest_admission_config_controller_automatic_reloads_total",
            "Loads of static admission manifests, by result.",
            &labels
        )
        .expect(new),
        reload_time: register_gauge_vec!(
            "apiserver_manifest_admission_config_controller_automatic_reload_last_timestamp_seconds",
            "When static admission manifests were last loaded, by result.",
            &labels
        )
        .expect(new),
        applied: register_int_gauge_vec!(
            "apiserver_manifest_admission_config_controller_last_config_info",
            "1 for the hash of the static admission manifests that are in force.",
            &["plugin", SERVER_LABEL, "hash"]
        )
        .expect(new),
    }
});

/// The series of one plugin in one API server.
pub struct Reloads<'a> {
    plugin: &'a str,
    server_hash: &'a str,
    hash: String,
}

impl<'a> Reloads<'a> {
    pub fn new(plugin: &'a str, server_hash: &'a str) -> Self {
        Reloads { plugin, server_hash, hash: String::new() }
    }

    /// Records that the files with this hash are now in force.
    pub fn succeeded(&mut self, hash: &str) {
        self.count("success");
        // The series does not exist before the first load.
        drop(MANIFESTS.applied.remove_label_values(&[self.plugin, self.server_hash, &self.hash]));
        MANIFESTS.applied.with_label_values(&[self.plugin, self.server_hash, hash]).set(1);
        hash.clone_into(&mut self.hash);
    }

    pub fn failed(&self) {
        self.count("failure");
    }

    fn count(&self, status: &str) {
        let labels = [status, self.plugin, self.server_hash];
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        MANIFESTS.reloads.with_label_values(&labels).inc();
        MANIFESTS.reload_time.with_label_values(&labels).set(now.as_secs_f64());
    }
}
