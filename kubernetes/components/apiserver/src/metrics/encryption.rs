//! Process-wide metrics of the reloads of `--encryption-provider-config`. During a key rotation, they show when a
//! server has the new key.

use std::{
    sync::LazyLock,
    time::{SystemTime, UNIX_EPOCH},
};

use prometheus::{GaugeVec, IntCounterVec, register_gauge_vec, register_int_counter_vec};

use super::manifests::SERVER_LABEL;

static RELOADS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "apiserver_encryption_config_controller_automatic_reloads_total",
        "Reloads of the encryption configuration, by result.",
        &["status", SERVER_LABEL]
    )
    .expect("the name is valid and new")
});

static RELOAD_TIME: LazyLock<GaugeVec> = LazyLock::new(|| {
    register_gauge_vec!(
        "apiserver_encryption_config_controller_automatic_reload_last_timestamp_seconds",
        "When the encryption configuration was last reloaded, by result.",
        &["status", SERVER_LABEL]
    )
    .expect("the name is valid and new")
});

/// `status` is `success` or `failure`.
pub fn reloaded(status: &str, server_hash: &str) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    RELOADS.with_label_values(&[status, server_hash]).inc();
    RELOAD_TIME.with_label_values(&[status, server_hash]).set(now.as_secs_f64());
}
