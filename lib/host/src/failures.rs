//! What this process keeps retrying without success. A node shows it in `rudder status`, `doctor` and `why`.
//!
//! Each retry loop owns a [`Tracker`], and tells it the outcome of every attempt. A failure ends with the next success,
//! or when its loop ends and drops the tracker, so no entry can outlive its cause.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// Shorter failures, as while another part starts, are only logged.
pub(crate) const GRACE: Duration = Duration::from_secs(10);
/// A Node's condition holds all messages, so their length is limited.
const MAX_CHARACTERS: usize = 600;

static NEXT_ID: AtomicU64 = AtomicU64::new(0);
static FAILING: Mutex<BTreeMap<u64, Entry>> = Mutex::new(BTreeMap::new());

struct Entry {
    /// `None` for a failure that makes the node not Ready, instead of being listed.
    part: Option<&'static str>,
    /// The first failure after the last success.
    since: Instant,
    messages: Vec<String>,
}

fn failing() -> MutexGuard<'static, BTreeMap<u64, Entry>> {
    FAILING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The state of one step that is retried.
pub struct Tracker {
    id: u64,
    part: Option<&'static str>,
}

impl Tracker {
    /// `part` names the component for users, such as `pod network`.
    pub fn new(part: &'static str) -> Self {
        Self { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), part: Some(part) }
    }

    /// For a step without which the node's network is broken or unprotected: see [`of_network`].
    pub fn for_network_readiness() -> Self {
        Self { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), part: None }
    }

    pub fn failed(&self, message: impl fmt::Display) {
        self.set(vec![message.to_string()]);
    }

    pub fn succeeded(&self) {
        failing().remove(&self.id);
    }

    /// For a step with several inputs, such as files. Without a message, it has succeeded.
    pub fn set(&self, messages: Vec<String>) {
        if messages.is_empty() {
            return self.succeeded();
        }
        let first = || Entry { part: self.part, since: Instant::now(), messages: Vec::new() };
        failing().entry(self.id).or_insert_with(first).messages = messages;
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        self.succeeded();
    }
}

/// The failures that have lasted, sorted, as lines of the form `PART, PART: MESSAGE`. Parts with one cause share a line.
pub fn current() -> Vec<String> {
    older_than(GRACE)
}

/// The oldest failure that has lasted and that makes this node not Ready.
pub fn of_network() -> Option<String> {
    let failing = failing();
    let lasting = failing.values().filter(|entry| entry.part.is_none() && entry.since.elapsed() >= GRACE);
    lasting.min_by_key(|entry| entry.since)?.messages.first().map(|message| one_line(message))
}

fn older_than(age: Duration) -> Vec<String> {
    let mut parts: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for entry in failing().values().filter(|entry| entry.since.elapsed() >= age) {
        let Some(part) = entry.part else { continue };
        for message in &entry.messages {
            parts.entry(one_line(message)).or_default().insert(part);
        }
    }
    let line = |(message, parts): (String, BTreeSet<&str>)| format!("{}: {message}", Vec::from_iter(parts).join(", "));
    let mut lines: Vec<String> = parts.into_iter().map(line).collect();
    lines.sort();
    lines
}

fn one_line(message: &str) -> String {
    let words = message.split(|letter: char| letter.is_control() || letter == ' ').filter(|word| !word.is_empty());
    Vec::from_iter(words).join(" ").chars().take(MAX_CHARACTERS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_listed_until_its_step_succeeds_or_ends() {
        let listed = || older_than(Duration::ZERO);
        let first = Tracker::new("a");
        let second = Tracker::new("b");
        first.failed("no\r\n\x1b space");
        second.set(vec!["no space".into(), "é".repeat(1000)]);
        assert_eq!(listed(), ["a, b: no space".to_owned(), format!("b: {}", "é".repeat(MAX_CHARACTERS))]);
        assert_eq!(current(), [""; 0]);
        drop(second);
        first.failed("another cause");
        assert_eq!(listed(), ["a: another cause"]);
        first.succeeded();
        assert_eq!(listed(), [""; 0]);
    }
}
