//! Which problems are open, and which events wait for the webhook. It does no I/O.

use std::{cmp::Reverse, collections::BTreeMap};

use diagnostics::{
    findings::{Finding, Severity},
    status::{Observation, ProblemId},
};
use serde::{Deserialize, Serialize};

/// How many checks in a row must agree. A restart, or a value that swings around its threshold, then sends nothing.
const CONFIRMATIONS: u8 = 3;
/// With the other limits, these keep the record within a ConfigMap, and a tenant from crowding out other checks.
const PROBLEMS_PER_CHECK_MAX: usize = 50;
const UNSENT_MAX: usize = 200;
const TEXT_BYTES_MAX: usize = 500;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// Those that have begun and not ended.
    problems: Vec<Problem>,
    /// The oldest first.
    pub unsent: Vec<Event>,
    /// How many events were given up since the last delivery.
    pub dropped: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Problem {
    #[serde(flatten)]
    pub id: ProblemId,
    /// The highest that it has had.
    pub severity: Severity,
    pub message: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    pub status: Status,
    pub time: String,
    #[serde(flatten)]
    pub problem: Problem,
    /// Only a problem that begins has one.
    pub cure: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// The first event of a cluster, which shows that the webhook works.
    Started,
    Firing,
    Resolved,
}

/// For how many checks each problem has differed from the record. A new process begins to count again.
#[derive(Default)]
pub struct Streaks(BTreeMap<ProblemId, u8>);

impl Record {
    pub fn with_greeting(time: &str) -> Self {
        let message = "this webhook now gets the cluster's problems".to_owned();
        let problem = Problem { id: ProblemId::default(), severity: Severity::Ok, message };
        let greeting = Event { status: Status::Started, time: time.to_owned(), problem, cure: None };
        Self { unsent: vec![greeting], ..Self::default() }
    }

    /// Adds an event for each problem that has begun, has become an error or has ended.
    pub fn update(&mut self, observation: &Observation, streaks: &mut Streaks, time: &str) {
        let mut earlier = std::mem::take(&mut streaks.0);
        let mut is_confirmed = |id: &ProblemId| {
            let streak = earlier.remove(id).unwrap_or(0) + 1;
            if streak < CONFIRMATIONS {
                streaks.0.insert(id.clone(), streak);
            }
            streak >= CONFIRMATIONS
        };
        let event = |status, problem, cure| Event { status, time: time.to_owned(), problem, cure };
        let is_over = |id: &ProblemId| !observation.problems.contains_key(id) && observation.has_examined(id);
        let ended = self.problems.extract_if(.., |open| is_over(&open.id) && is_confirmed(&open.id));
        let ended = Vec::from_iter(ended.map(|problem| event(Status::Resolved, problem, None)));
        let mut begun = Vec::new();
        for (id, finding) in &observation.problems {
            if self.is_news(id, finding) && is_confirmed(id) {
                let problem = Problem { id: id.clone(), severity: finding.severity, message: brief(&finding.message) };
                self.problems.retain(|open| open.id != *id);
                self.problems.push(problem.clone());
                begun.push(event(Status::Firing, problem, Some(brief(&finding.cure))));
            }
        }
        // A check that could not look neither confirms nor contradicts.
        earlier.retain(|id, _| !observation.problems.contains_key(id) && !observation.has_examined(id));
        streaks.0.append(&mut earlier);
        begun.sort_by_key(|event| Reverse(event.problem.severity));
        self.unsent.extend(begun.into_iter().chain(ended));
        let excess = self.unsent.len().saturating_sub(UNSENT_MAX);
        self.unsent.drain(..excess);
        self.dropped += excess;
    }

    fn is_news(&self, id: &ProblemId, finding: &Finding) -> bool {
        match self.problems.iter().find(|open| open.id == *id) {
            Some(open) => finding.severity > open.severity,
            None => self.problems.iter().filter(|open| open.id.check == id.check).count() < PROBLEMS_PER_CHECK_MAX,
        }
    }

    /// The webhook has accepted the first `count` events.
    pub fn mark_sent(&mut self, count: usize) {
        self.unsent.drain(..count);
        self.dropped = 0;
    }
}

/// One line of bounded length, without the passwords of URLs.
fn brief(text: &str) -> String {
    let words = text.split(|letter: char| letter.is_whitespace() || letter.is_control());
    let words = words.filter(|word| !word.is_empty()).map(http_client::without_password);
    let line = Vec::from_iter(words).join(" ");
    if line.len() <= TEXT_BYTES_MAX {
        line
    } else {
        format!("{}…", &line[..line.floor_char_boundary(TEXT_BYTES_MAX)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(check: &str, subject: &str) -> ProblemId {
        ProblemId { check: check.into(), subject: subject.into(), kind: String::new() }
    }

    /// Each letter is one check of one node: `w` and `e` find a warning or an error, `-` finds nothing, `?` cannot see
    /// the node, and `!` does not run. `R` is a restart. Returns the events, each after the position of its check.
    fn events(script: &str) -> String {
        let mut record = Record::default();
        let mut streaks = Streaks::default();
        for (position, step) in script.chars().enumerate() {
            let mut observation = Observation::default();
            let message = format!("seen at {position}");
            match step {
                'R' => {
                    record = serde_json::from_str(&serde_json::to_string(&record).unwrap()).unwrap();
                    streaks = Streaks::default();
                    continue;
                }
                'w' => observation.problems.extend([(id("nodes", "a"), Finding::warning(message, ""))]),
                'e' => observation.problems.extend([(id("nodes", "a"), Finding::error(message, ""))]),
                '-' => observation.completed.extend([("nodes", ["b".to_owned()].into())]),
                '?' => observation.completed.extend([("nodes", ["a".to_owned()].into())]),
                _ => {}
            }
            record.update(&observation, &mut streaks, &position.to_string());
        }
        let line = |event: &Event| format!("{} {:?} {:?}", event.time, event.status, event.problem.severity);
        Vec::from_iter(record.unsent.iter().map(line)).join(", ")
    }

    #[test]
    fn a_problem_begins_once_and_ends_once_although_its_message_changes() {
        assert_eq!(events("wwwwwww-------"), "2 Firing Warning, 9 Resolved Warning");
        assert_eq!(events("www---www"), "2 Firing Warning, 5 Resolved Warning, 8 Firing Warning");
    }

    #[test]
    fn a_short_problem_or_a_short_recovery_is_not_told() {
        assert_eq!(events("ww-ww-ww---"), "");
        assert_eq!(events("www--w--w--"), "2 Firing Warning");
    }

    #[test]
    fn a_warning_that_becomes_an_error_is_told_again_once() {
        assert_eq!(events("wwweeewwweee---"), "2 Firing Warning, 5 Firing Error, 14 Resolved Error");
    }

    #[test]
    fn a_check_that_cannot_look_ends_nothing_and_delays_nothing_for_ever() {
        assert_eq!(events("www?????!!!!!"), "2 Firing Warning");
        assert_eq!(events("w?w!w-?-!-"), "4 Firing Warning, 9 Resolved Warning");
    }

    #[test]
    fn a_restart_neither_repeats_nor_loses_an_event() {
        assert_eq!(events("wwwRwwwwR---R---"), "2 Firing Warning, 11 Resolved Warning");
    }

    #[test]
    fn a_flood_is_bounded_and_hides_no_other_check() {
        let mut flood = Observation::default();
        let long = "é".repeat(10_000);
        flood.problems.extend((0..1000).map(|it| (id("claims", &it.to_string()), Finding::warning(&long, &long))));
        flood.problems.insert(id("store", ""), Finding::error("full", ""));
        let completed = ["claims", "store"].map(|check| (check, [].into()));
        let calm = Observation { completed: completed.into(), ..Observation::default() };
        let mut record = Record::default();
        let mut streaks = Streaks::default();
        let mut confirm = |record: &mut Record, observation| {
            (0..CONFIRMATIONS).for_each(|_| record.update(observation, &mut streaks, ""));
        };
        confirm(&mut record, &flood);
        assert_eq!(record.unsent.len(), PROBLEMS_PER_CHECK_MAX + 1);
        assert_eq!(record.unsent[0].problem.message, "full");
        for observation in [&calm, &flood, &calm, &flood] {
            confirm(&mut record, observation);
        }
        assert_eq!((record.unsent.len(), record.dropped), (UNSENT_MAX, 5 * 51 - UNSENT_MAX));
        assert!(serde_json::to_string(&record).unwrap().len() < 300_000);
        record.mark_sent(1);
        assert_eq!((record.unsent.len(), record.dropped), (UNSENT_MAX - 1, 0));
    }

    #[test]
    fn a_text_is_one_line_without_passwords() {
        assert_eq!(brief("at https://me:hunter2@a.test/b\r\n\x1b fails"), "at https://me:***@a.test/b fails");
    }
}
