//! How long writes, controllers and scheduler stood still during each fault.

use std::time::Duration;

use jepsen::check::verdict::Verdict;
use tokio::time::Instant;

use crate::nemesis::Round;

pub struct Activity {
    pub name: &'static str,
    pub goal: Duration,
    /// When it was seen to work, ascending.
    pub times: Vec<Instant>,
}

impl Activity {
    /// The longest pause from the beginning of a fault to the first action after its end. `None` if there was none.
    fn pause(&self, round: &Round) -> Option<Duration> {
        let first = self.times.partition_point(|time| *time <= round.begin);
        let last = self.times.partition_point(|time| *time <= round.end);
        let times = self.times.get(first..=last)?;
        let previous = [&round.begin].into_iter().chain(times);
        times.iter().zip(previous).map(|(time, previous)| *time - *previous).max()
    }
}

/// Returns a table of the pauses. Without `enforce`, a pause may have any length but must end.
pub fn check(rounds: &[Round], activities: &[Activity], enforce: bool) -> (Verdict, String) {
    let mut verdict = Verdict::default();
    let names: Vec<&str> = activities.iter().map(|activity| activity.name).collect();
    let mut table =
        vec![format!("| fault | on | {} |", names.join(" | ")), format!("|---|---|{}", "---|".repeat(names.len()))];
    for round in rounds {
        for anomaly in &round.anomalies {
            verdict.found(anomaly, [], format!("{} of {}", round.fault, round.description));
        }
        let mut cells = Vec::new();
        for activity in activities {
            verdict.count("pauses", 1);
            let what = format!("{} after {} of {}", activity.name, round.fault, round.description);
            let pause = activity.pause(round);
            cells.push(pause.map_or("never".to_owned(), |pause| format!("{:.1} s", pause.as_secs_f64())));
            match pause {
                None => verdict.found("not resumed", [], what),
                Some(pause) if enforce && pause > activity.goal && round.fault.spares_a_majority() => {
                    verdict.found(
                        "resumed late",
                        [],
                        format!("{what}: {pause:.1?}, and the goal is {:?}", activity.goal),
                    );
                }
                Some(_) => {}
            }
        }
        table.push(format!("| {} | {} | {} |", round.fault, round.description, cells.join(" | ")));
    }
    (verdict, table.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::Fault;

    #[test]
    fn the_longest_pause_counts_even_if_it_begins_late() {
        let start = Instant::now();
        let at = |second: &u64| start + Duration::from_secs(*second);
        let found = |fault, seconds: &[u64], enforce| {
            let round =
                Round { fault, description: String::new(), begin: at(&10), end: at(&16), anomalies: Vec::new() };
            let writes =
                Activity { name: "writes", goal: Duration::from_secs(3), times: seconds.iter().map(at).collect() };
            check(&[round], &[writes], enforce).0.names()
        };
        assert!(found(Fault::Kill, &[1, 12, 15, 17, 30], true).is_empty());
        assert_eq!(found(Fault::Kill, &[11, 15, 17], true), ["resumed late"]);
        assert_eq!(found(Fault::Kill, &[11, 13, 15, 19], true), ["resumed late"]);
        assert!(found(Fault::Kill, &[30], false).is_empty() && found(Fault::RestartAll, &[30], true).is_empty());
        assert_eq!(found(Fault::Kill, &[11, 15], false), ["not resumed"]);
    }
}
