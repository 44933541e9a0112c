//! The requests that this machine's API server has refused to protect itself, from its metrics.

use serde::Serialize;

use super::checks::{Check, Checks};
use crate::findings::Finding;

/// How long a refusal for lack of memory is a finding.
const RECENT_SECONDS: i64 = 300;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Refusals {
    pub guard: String,
    /// Since the server's start.
    pub count: i64,
    pub last_age_seconds: i64,
}

/// `now` is a Unix time.
pub(super) fn check(metrics: &str, now: i64, checks: &mut Checks) -> Vec<Refusals> {
    let all = read(metrics, now);
    for refusals in &all {
        if let Some(finding) = refusals.finding() {
            checks.add(Check::REFUSALS, "", &refusals.guard, finding);
        }
    }
    checks.complete(Check::REFUSALS);
    all
}

fn read(metrics: &str, now: i64) -> Vec<Refusals> {
    let all = by_guard(metrics, "rudder_last_refusal_timestamp_seconds").filter_map(|(guard, last)| {
        let (_, count) = by_guard(metrics, "rudder_refused_requests_total").find(|(other, _)| *other == guard)?;
        Some(Refusals { guard: guard.to_owned(), count, last_age_seconds: (now - last).max(0) })
    });
    all.collect()
}

fn by_guard<'a>(metrics: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, i64)> {
    metrics.lines().filter_map(move |line| {
        let (guard, value) = line.strip_prefix(name)?.strip_prefix("{guard=\"")?.split_once("\"} ")?;
        Some((guard, value.parse().ok()?))
    })
}

impl Refusals {
    /// A full store has its own finding, and the other guards also act in a healthy cluster, such as after a restart.
    fn finding(&self) -> Option<Finding> {
        let (what, cure) = match self.guard.as_str() {
            _ if self.last_age_seconds > RECENT_SECONDS => return None,
            "object-memory" => ("new objects", "delete objects in the namespace that its log names, or add memory"),
            "request-memory" => ("requests", "stop clients that do not read their responses, or add memory"),
            _ => return None,
        };
        Some(Finding::warning(format!("this server has refused {what} for lack of memory in the last 5 minutes"), cure))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_refusals_are_shown_and_a_recent_lack_of_memory_is_a_finding() {
        let metrics = r#"rudder_last_refusal_timestamp_seconds{guard="object-memory"} 1000
rudder_last_refusal_timestamp_seconds{guard="priority"} 1010
rudder_refused_requests_total{guard="deadline"} 0
rudder_refused_requests_total{guard="object-memory"} 7
rudder_refused_requests_total{guard="priority"} 2
"#;
        let all = read(metrics, 1020);
        assert_eq!(all.iter().map(|one| (one.count, one.last_age_seconds)).collect::<Vec<_>>(), [(7, 20), (2, 10)]);
        assert!(all[0].finding().unwrap().render("").contains("new objects for lack of memory"));
        assert!(all[1].finding().is_none() && read(metrics, 2000)[0].finding().is_none());
    }
}
