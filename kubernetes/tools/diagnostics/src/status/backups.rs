//! Up to when this server's backups are complete, and whether those of any server fail. A running server says so in its
//! metrics, so no bucket is contacted.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use host::files;
use target::{exposure, original_target, pause, recorded_target::Record};
use time::OffsetDateTime;
use tokio::{task::spawn_blocking, time::timeout};

use super::{
    Backup, ONLY_LOCAL, Options,
    checks::{Check, Checks},
    cluster::Server,
    machine::{Machine, Role},
    metrics::Page,
};
use crate::findings::Finding;

const LAST_SUCCESS: &str = "rudder_backup_last_success_timestamp_seconds";
const TARGETS: [&str; 2] = ["directory", "s3"];
const ONLY_LOCAL_CURE: &str = "set --backup-s3, or a --backup-dir on another machine, so that they outlive the servers";

/// Returns `None` where Rudder makes no backups, and an empty list if they are turned off or there are none.
pub(super) async fn check(
    machine: &Machine,
    servers: &[Server],
    pages: &[Page],
    options: &Options,
    checks: &mut Checks,
) -> Option<Vec<Backup>> {
    if machine.role != Role::Server || machine.state.external.is_some() {
        return None;
    }
    let mut unknown = BTreeSet::from_iter(servers.iter().map(Server::label));
    for page in pages {
        if check_failures(page, options.backup_s3_interval, checks) {
            unknown.remove(page.server.as_str());
        }
    }
    let Some(Page { text: metrics, .. }) = pages.iter().find(|page| page.is_own) else {
        // A server that does not work adds nothing to its backups, so their age is no further finding.
        let data_dir = machine.data_dir.clone();
        let directory = options.backup_dir.clone();
        let written =
            timeout(options.timeout, spawn_blocking(move || restore::on_disk::last_write(&data_dir, directory))).await;
        return Some(Vec::from_iter(written.ok()?.ok()?.map(|time| backup_of("directory", Some(time)))));
    };
    checks.complete_except(Check::BACKUPS, unknown);
    if node_agent::machine::may_be_clone(&machine.data_dir) {
        checks.add(Check::BACKUP_PAUSE, "", "clone", Finding::warning(pause::PAUSED, pause::PAUSED_CURE));
    }
    if sample(metrics, LAST_SUCCESS, original_target::METRIC_LABEL).is_some() {
        checks.add(Check::BACKUP_PAUSE, "", "trial", Finding::warning(pause::WITHHELD, pause::WITHHELD_FIX));
    }
    checks.complete(Check::BACKUP_PAUSE);
    check_target(machine, metrics, checks);
    let backup = |target| {
        let complete = time_of(sample(metrics, LAST_SUCCESS, target)?);
        let read_back = sample(metrics, "rudder_backup_read_back_timestamp_seconds", target).filter(|time| *time > 0);
        let age = read_back.map(|time| (OffsetDateTime::now_utc().unix_timestamp() - time as i64).max(0));
        Some(Backup { read_back_age_seconds: age, ..backup_of(target, complete) })
    };
    Some(TARGETS.into_iter().filter_map(backup).collect())
}

/// Returns false if it is too early to tell: the server has started, and has neither made a backup nor failed to.
fn check_failures(page: &Page, s3_interval: Duration, checks: &mut Checks) -> bool {
    let Page { server, text: metrics, .. } = page;
    let mut add = |kind: &str, what: String, detail: &str, cure: &str| {
        let named = Finding::warning(format!("{what} on the server {server}{detail}"), cure);
        checks.add_problem(Check::BACKUPS, server, kind, named.clone());
        checks.findings.push(if page.is_own { Finding::warning(format!("{what}{detail}"), cure) } else { named });
    };
    let mut is_known = true;
    for (target, interval) in TARGETS.into_iter().zip([Duration::ZERO, s3_interval]) {
        let Some(complete) = sample(metrics, LAST_SUCCESS, target).map(time_of) else { continue };
        let has_failed = sample(metrics, "rudder_backup_failures_total", target).is_some_and(|failures| failures > 0);
        let limit = backup::keeper::STALE.saturating_add(interval.saturating_mul(2));
        let (place, cure) = match target {
            "s3" => ("S3", "check the bucket, its endpoint and the credentials"),
            _ => ("the directory", "check that --backup-dir exists and has room"),
        };
        if sample(metrics, "rudder_backup_keys_exposed", target) == Some(1) {
            let what = format!("backups to {place} have no passphrase");
            add(&format!("{target} keys"), what, ": whoever can read them gets the cluster's keys", exposure::CURE);
        }
        if sample(metrics, "rudder_backup_needs_passphrase", target) == Some(1) {
            add(target, format!("backups to {place} fail"), ": they need a passphrase", exposure::CURE);
        } else if has_failed && complete.is_none_or(|time| time.elapsed().unwrap_or_default() > limit) {
            let cure = format!("{cure}; `journalctl -u rudder -g 'backups fail'` shows the cause");
            add(target, format!("backups to {place} fail"), "", &cure);
        }
        is_known &= has_failed || complete.is_some();
    }
    is_known
}

/// It is a note, because a new cluster has no target.
fn check_target(machine: &Machine, metrics: &str, checks: &mut Checks) {
    // The directory is not touched, since its disk may hang. The server records it if it is a mount.
    let Ok(mount) = files::read_if_exists(&machine.data_dir.backup_mount()) else { return };
    let Ok(Some(record)) = Record::load(&machine.data_dir) else { return };
    let is_mounted = record.dir.zip(mount).is_some_and(|(dir, mount)| dir.starts_with(mount));
    if sample(metrics, LAST_SUCCESS, "directory").is_some() && record.s3.is_none() && !is_mounted {
        let note = Finding::warning(ONLY_LOCAL, ONLY_LOCAL_CURE);
        checks.add_problem(Check::BACKUP_TARGET, "", "", note.clone());
        checks.notes.push(note);
    }
    checks.complete(Check::BACKUP_TARGET);
}

/// A metric has 0 for "never".
fn time_of(seconds: u64) -> Option<SystemTime> {
    (seconds > 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(is_own: bool, last_success: i64, failures: u32) -> (Checks, bool) {
        let text = format!(
            "{LAST_SUCCESS}{{target=\"s3\"}} {last_success}\nrudder_backup_failures_total{{target=\"s3\"}} {failures}"
        );
        let mut checks = Checks::default();
        let is_known = check_failures(&Page { server: "m2".into(), is_own, text }, Duration::ZERO, &mut checks);
        (checks, is_known)
    }

    #[test]
    fn failing_backups_are_the_same_problem_from_any_server() {
        for (is_own, shown) in [(true, "backups to S3 fail"), (false, "backups to S3 fail on the server m2")] {
            let (checks, _) = checked(is_own, 1000, 1);
            assert_eq!(checks.problems(), ["m2|s3|backups to S3 fail on the server m2"]);
            assert_eq!(checks.findings[0].message, shown);
        }
    }

    #[test]
    fn after_a_restart_nothing_is_known_until_a_backup_works_or_fails() {
        assert!(!checked(false, 0, 0).1);
        assert!(checked(false, 0, 1).1);
        let (checks, is_known) = checked(false, OffsetDateTime::now_utc().unix_timestamp(), 1);
        assert!(is_known);
        assert!(checks.problems().is_empty());
    }
}
