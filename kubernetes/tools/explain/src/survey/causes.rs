//! Groups the findings of many objects by root cause.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
};

use super::RootCause;
use crate::{
    Finding, overview, pod::scheduling::NO_OTHER_NODE, printable, severity::CHOSEN, stranded::STRANDED, text, webhook,
};

/// These only follow from the finding before them, if there is one.
const CONSEQUENCES: [&str; 7] =
    ["JobFailed", "NoEndpoints", NO_OTHER_NODE, "NotReady", "RolloutStuck", "RunsSkipped", STRANDED];
/// Their sentence names who needs the object, but the cause is the same for all.
const MISSING: [&str; 4] = ["MissingClaim", "MissingConfigMap", "MissingSecret", "MissingService"];

#[derive(Default)]
pub struct Causes {
    all: Vec<RootCause>,
    positions: HashMap<(&'static str, String, String), usize>,
    /// The controllers' uids by pod. The pods of one controller share a cause.
    pub owners: HashMap<String, String>,
}

impl Causes {
    /// Adds the findings of one object. Their chains start at it.
    pub fn add(&mut self, findings: Vec<Finding>) {
        let mut has_cause = false;
        for finding in findings {
            let Finding { reason, chain, cause, details, next_step } = finding;
            let Some(object) = chain.last().cloned() else { continue };
            if CHOSEN.contains(&reason) || has_cause && CONSEQUENCES.contains(&reason) {
                continue;
            }
            has_cause = true;
            let name = object.to_string();
            let place = self.owners.get(&name).cloned().unwrap_or(name);
            let key = (reason, place, if MISSING.contains(&reason) { String::new() } else { cause.clone() });
            let position = *self.positions.entry(key).or_insert(self.all.len());
            if position == self.all.len() {
                self.all.push(RootCause { reason, object, cause, details, next_step, affected: Vec::new() });
            }
            self.all[position].affected.extend(chain);
        }
    }

    /// The causes that are a node which is not Ready.
    pub fn nodes(&mut self) -> impl Iterator<Item = &mut RootCause> {
        self.all.iter_mut().filter(|cause| cause.reason == overview::NOT_READY)
    }

    pub fn finish(self) -> Vec<RootCause> {
        let (mut causes, others): (Vec<RootCause>, Vec<RootCause>) =
            self.all.into_iter().partition(|cause| cause.reason == webhook::DOWN);
        for other in others {
            match failed_webhook(&other).and_then(|name| causes.iter().position(|it| is_about_webhook(it, name))) {
                Some(position) => causes[position].affected.extend(other.affected),
                None => causes.push(other),
            }
        }
        causes.iter_mut().for_each(tidy);
        causes.sort_by_key(|cause| Reverse(cause.affected.len()));
        causes
    }
}

/// The webhook whose failure keeps a controller from creating its pods.
fn failed_webhook(cause: &RootCause) -> Option<&str> {
    let mut details = cause.details.iter().filter(|_| cause.reason == "AdmissionRefused");
    details.find_map(|detail| text::between(detail, "failed calling webhook \"", '"'))
}

fn is_about_webhook(cause: &RootCause, name: &str) -> bool {
    cause.reason == webhook::DOWN && cause.cause.contains(&format!(" {name} "))
}

/// Lists each object once, and makes all text safe for a terminal.
fn tidy(cause: &mut RootCause) {
    let mut seen = HashSet::from([cause.object.to_string()]);
    cause.affected.retain(|object| seen.insert(object.to_string()));
    cause.affected.sort_by_key(|object| object.kind == "Pod");
    let objects = cause.affected.iter_mut().chain([&mut cause.object]);
    let names = objects.flat_map(|it| [&mut it.kind, &mut it.namespace, &mut it.name]);
    for text in names.chain([&mut cause.cause, &mut cause.next_step]).chain(&mut cause.details) {
        *text = printable(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ObjectRef;

    fn finding(reason: &'static str, cause: &str, chain: &[(&str, &str)]) -> Finding {
        let chain = chain.iter().map(|(kind, name)| ObjectRef::new(kind, "a", name)).collect();
        Finding { chain, ..Finding::new(reason, cause, "") }
    }

    #[test]
    fn each_cause_is_listed_once_with_all_that_it_breaks() {
        let mut causes = Causes::default();
        causes.add(vec![finding("NoEndpoints", "no pod\x07", &[("Service", "typo")])]);
        causes.add(vec![finding("MissingSecret", "a volume", &[("Pod", "one"), ("Secret", "key")])]);
        causes.add(vec![
            finding("MissingSecret", "a variable", &[("Service", "web"), ("Pod", "two"), ("Secret", "key")]),
            finding("NoEndpoints", "none ready", &[("Service", "web")]),
        ]);
        causes.add(vec![finding("Suspended", "", &[("CronJob", "nightly")])]);
        let refused =
            finding("AdmissionRefused", "", &[("Job", "new")]).with(["failed calling webhook \"a.test\": no"]);
        causes.add(vec![refused]);
        causes.add(vec![finding(webhook::DOWN, "The webhook a.test is down.", &[("Configuration", "guard")])]);

        let causes = causes.finish();
        let line = |it: &RootCause| format!("{} {}: {}", it.reason, it.object.name, text::list(&it.affected));
        let expected = [
            "MissingSecret key: Service a/web, Pod a/one, Pod a/two",
            "WebhookDown guard: Job a/new",
            "NoEndpoints typo: ",
        ];
        assert_eq!(causes.iter().map(line).collect::<Vec<_>>(), expected);
        assert_eq!(causes[2].cause, r"no pod\u{7}");
    }
}
