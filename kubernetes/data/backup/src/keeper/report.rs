//! The metrics and the log messages of a server's backups.

use std::{sync::LazyLock, time::SystemTime};

use prometheus::{IntCounterVec, IntGauge, IntGaugeVec};
use target::exposure::{CURE, Refused, Verdict};

pub static LAST_SUCCESS: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let help = "Up to when the backup in the directory or in S3 is complete.";
    prometheus::register_int_gauge_vec!("rudder_backup_last_success_timestamp_seconds", help, &["target"]).unwrap()
});

pub static READ_BACK: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let help = "When the backup was last verified without damage; 0 if not since the start.";
    prometheus::register_int_gauge_vec!("rudder_backup_read_back_timestamp_seconds", help, &["target"]).unwrap()
});

static FAILURES: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let help = "Attempts to bring the backup up to date that failed.";
    prometheus::register_int_counter_vec!("rudder_backup_failures_total", help, &["target"]).unwrap()
});

static REFUSED: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let help = "1 while the directory or S3 gets no backups because it needs a passphrase.";
    prometheus::register_int_gauge_vec!("rudder_backup_needs_passphrase", help, &["target"]).unwrap()
});

static EXPOSED: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let help = "1 if the directory or S3 gets the keys without a passphrase only because it has them already.";
    prometheus::register_int_gauge_vec!("rudder_backup_keys_exposed", help, &["target"]).unwrap()
});

pub static SIZE: LazyLock<IntGauge> = LazyLock::new(|| {
    prometheus::register_int_gauge!("rudder_backup_size_bytes", "The size of this server's current series.").unwrap()
});

/// The metrics of one target, and its log messages. An error that repeats is logged once.
pub struct Report {
    target: &'static str,
    pub failure: Option<String>,
}

impl Report {
    pub fn new(target: &'static str) -> Self {
        LAST_SUCCESS.with_label_values(&[target]).set(0);
        READ_BACK.with_label_values(&[target]).set(0);
        REFUSED.with_label_values(&[target]).set(0);
        EXPOSED.with_label_values(&[target]).set(0);
        FAILURES.with_label_values(&[target]).reset();
        Self { target, failure: None }
    }

    /// The metrics of a target that is no longer used would raise the alert for old backups.
    pub fn remove(target: &str) {
        // They exist only if earlier settings had this target.
        let _ = LAST_SUCCESS.remove_label_values(&[target]);
        let _ = READ_BACK.remove_label_values(&[target]);
        let _ = FAILURES.remove_label_values(&[target]);
        let _ = REFUSED.remove_label_values(&[target]);
        let _ = EXPOSED.remove_label_values(&[target]);
    }

    pub fn note_verdict(target: &str, verdict: Verdict) {
        let is_exposed = verdict == Verdict::AlreadyExposed;
        let gauge = EXPOSED.with_label_values(&[target]);
        if is_exposed && gauge.get() == 0 {
            tracing::warn!(to = target, "whoever can read the backups gets the cluster's keys; {CURE}");
        }
        gauge.set(is_exposed.into());
    }

    pub fn note(&mut self, result: anyhow::Result<Option<SystemTime>>) {
        let to = self.target;
        REFUSED.with_label_values(&[to]).set(result.as_ref().is_err_and(anyhow::Error::is::<Refused>).into());
        match result {
            Ok(complete) => {
                if let Some(time) = complete.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok()) {
                    LAST_SUCCESS.with_label_values(&[to]).set(time.as_secs() as i64);
                }
                if self.failure.take().is_some() {
                    tracing::info!(to, "backups work again");
                }
            }
            Err(error) => {
                FAILURES.with_label_values(&[to]).inc();
                let message = format!("{error:#}");
                if self.failure.as_ref() != Some(&message) {
                    tracing::error!(to, "backups fail: {message}; trying again");
                }
                self.failure = Some(message);
            }
        }
    }
}
