//! The expiry of this machine's certificates.

use cluster_config::data_dir::listing::{self, Certificate};
use time::{Duration, OffsetDateTime};

use super::machine::{Machine, Role};
use crate::findings::{Finding, Severity, some_of};

/// Rudder renews a certificate before the last tenth of its lifetime, so one that has less than that and this much
/// left has missed its renewal.
const WARNING_PERIOD: Duration = Duration::days(30);

/// Returns the certificates, the first to expire first.
pub fn read(machine: &Machine, findings: &mut Vec<Finding>) -> Vec<Certificate> {
    let mut all = listing::read(&machine.data_dir).unwrap_or_else(|error| {
        let cure = "restore the file from a backup, or reset this machine and let it join again";
        findings.push(Finding::error(format!("a certificate cannot be read: {error:#}"), cure));
        Vec::new()
    });
    // The cross certificates of a past rotation are never renewed.
    all.retain(|certificate| !certificate.file.ends_with("-cross.crt"));
    all.sort_by_key(|certificate| certificate.not_after);
    let now = OffsetDateTime::now_utc();
    let mut report = |severity, what: &str, cure: &str, is_meant: &dyn Fn(&Certificate) -> bool| {
        let mut files: Vec<&str> = all.iter().filter(|it| is_meant(it)).map(|it| it.file.as_str()).collect();
        files.dedup();
        if !files.is_empty() {
            findings.push(Finding::new(severity, format!("{what}: {}", some_of(&files)), cure));
        }
    };
    let (renew, replace) = match machine.role {
        Role::Server => {
            let restart = "restart rudder, which renews them. A CA of your own needs `rudder rotate authority`";
            (restart, restart)
        }
        Role::Worker => (
            "keep rudder running, and approve its requests if `kubectl get csr` shows them as pending",
            "run `rudder join` with a new token, and approve the request with `kubectl certificate approve`",
        ),
    };
    let is_due = |it: &Certificate| it.not_after - now < WARNING_PERIOD.min((it.not_after - it.not_before) / 10);
    report(Severity::Error, "certificates have expired", &format!("if the clock is right, {replace}"), &|it| {
        it.not_after < now
    });
    report(Severity::Error, "certificates are not valid yet", "set this machine's clock", &|it| it.not_before > now);
    report(Severity::Warning, "certificates expire soon", renew, &|it| it.not_after >= now && is_due(it));
    all
}
