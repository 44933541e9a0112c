//! Up to when this server's backups are complete. A running server says so in its metrics, so no bucket is contacted.

use std::time::{Duration, SystemTime};

use target::{exposure, original_target};
use time::OffsetDateTime;
use tokio::{task::spawn_blocking, time::timeout};

use super::{
    Backup, Options,
    machine::{Machine, Role},
};
use crate::findings::Finding;

/// Returns `None` where Rudder makes no backups, and an empty list if they are turned off or there are none.
pub(super) async fn read(
    machine: &Machine,
    metrics: Option<&str>,
    options: &Options,
    findings: &mut Vec<Finding>,
) -> Option<Vec<Backup>> {
    if machine.role != Role::Server || machine.state.external.is_some() {
        return None;
    }
    let Some(metrics) = metrics else {
        // A server that does not work adds nothing to its backups, so their age is no further finding.
        let data_dir = machine.data_dir.clone();
        let directory = options.backup_dir.clone();
        let written =
            timeout(options.timeout, spawn_blocking(move || restore::on_disk::last_write(&data_dir, directory))).await;
        return Some(Vec::from_iter(written.ok()?.ok()?.map(|time| backup_of("directory", Some(time)))));
    };
    if node_agent::machine::may_be_clone(&machine.data_dir) {
        findings.push(Finding::warning(target::pause::PAUSED, target::pause::PAUSED_CURE));
    }
    if sample(metrics, "rudder_backup_last_success_timestamp_seconds", original_target::METRIC_LABEL).is_some() {
        findings.push(Finding::warning(target::pause::WITHHELD, target::pause::WITHHELD_FIX));
    }
    let mut backups = Vec::new();
    for (target, interval) in [("directory", Duration::ZERO), ("s3", options.backup_s3_interval)] {
        let Some(seconds) = sample(metrics, "rudder_backup_last_success_timestamp_seconds", target) else { continue };
        let complete = (seconds > 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
        let has_failed = sample(metrics, "rudder_backup_failures_total", target).is_some_and(|failures| failures > 0);
        let limit = backup::keeper::STALE.saturating_add(interval.saturating_mul(2));
        let (place, cure) = match target {
            "s3" => ("S3", "check the bucket, its endpoint and the credentials"),
            _ => ("the directory", "check that --backup-dir exists and has room"),
        };
        if sample(metrics, "rudder_backup_keys_exposed", target) == Some(1) {
            let problem =
                format!("backups to {place} have no passphrase: whoever can read them gets the cluster's keys");
            findings.push(Finding::warning(problem, exposure::CURE));
        }
        if sample(metrics, "rudder_backup_needs_passphrase", target) == Some(1) {
            findings.push(Finding::warning(format!("backups to {place} fail: they need a passphrase"), exposure::CURE));
        } else if has_failed && complete.is_none_or(|time| time.elapsed().unwrap_or_default() > limit) {
            findings.push(Finding::warning(
                format!("backups to {place} fail"),
                format!("{cure}; `journalctl -u rudder -g 'backups fail'` shows the cause"),
            ));
        }
        let read_back = sample(metrics, "rudder_backup_read_back_timestamp_seconds", target).filter(|time| *time > 0);
        let age = read_back.map(|time| (OffsetDateTime::now_utc().unix_timestamp() - time as i64).max(0));
        backups.push(Backup { read_back_age_seconds: age, ..backup_of(target, complete) });
    }
    Some(backups)
}

fn backup_of(target: &'static str, complete: Option<SystemTime>) -> Backup {
    let complete = complete.map(OffsetDateTime::from);
    let age_seconds = complete.map(|time| (OffsetDateTime::now_utc() - time).whole_seconds().max(0));
    Backup { target, last_success: complete.map(schema::time::format), age_seconds, read_back_age_seconds: None }
}

fn sample(metrics: &str, name: &str, target: &str) -> Option<u64> {
    let series = format!("{name}{{target=\"{target}\"}} ");
    metrics.lines().find_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok()).map(|value| value as u64)
}
