//! Reads the output of `go test -v`.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    Failed,
    Skipped,
    /// The program crashed, timed out or failed outside the test, so results may be missing. No list can expect this.
    Unfinished,
}

impl Outcome {
    pub fn word(self) -> &'static str {
        match self {
            Outcome::Passed => "passed",
            Outcome::Failed => "failed",
            Outcome::Skipped => "skipped",
            Outcome::Unfinished => "did not finish",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestResult {
    /// `program/TestName/subtest`
    pub name: String,
    pub outcome: Outcome,
}

/// The result of the test `function`, followed by those of its subtests. `status` is the program's exit status.
pub fn parse(program: &str, function: &str, log: &str, status: i32) -> Vec<TestResult> {
    let mut own = Outcome::Unfinished;
    let mut subtests = Vec::new();
    for (name, outcome) in log.lines().filter_map(parse_line) {
        if name == function {
            own = outcome;
        } else if is_below(name, function) {
            subtests.push(TestResult { name: format!("{program}/{name}"), outcome });
        }
    }
    // A panic of Go prints the line of a failed test too, but its status is 2.
    let has_finished = status == 0 || (status == 1 && own == Outcome::Failed);
    let outcome = if has_finished { own } else { Outcome::Unfinished };
    subtests.insert(0, TestResult { name: format!("{program}/{function}"), outcome });
    subtests
}

/// A line such as `--- PASS: TestName/subtest (0.01s)`.
fn parse_line(line: &str) -> Option<(&str, Outcome)> {
    let (word, rest) = line.trim_start().strip_prefix("--- ")?.split_once(": ")?;
    let outcome = match word {
        "PASS" => Outcome::Passed,
        "FAIL" => Outcome::Failed,
        "SKIP" => Outcome::Skipped,
        _ => return None,
    };
    Some((rest.rsplit_once(" (").map_or(rest, |(name, _duration)| name), outcome))
}

pub fn is_below(name: &str, parent: &str) -> bool {
    name.strip_prefix(parent).is_some_and(|rest| rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcomes(log: &str, status: i32) -> Vec<String> {
        let results = parse("p", "TestA", log, status);
        results.iter().map(|result| format!("{} {}", result.name, result.outcome.word())).collect()
    }

    #[test]
    fn subtests_follow_their_test() {
        let log =
            "=== RUN TestA\n--- FAIL: TestA (1.00s)\n    --- PASS: TestA/x_(y) (0.50s)\n    --- SKIP: TestA/z (0s)\n";
        assert_eq!(outcomes(log, 1), ["p/TestA failed", "p/TestA/x_(y) passed", "p/TestA/z skipped"]);
    }

    #[test]
    fn a_test_that_did_not_run_has_not_finished() {
        assert_eq!(outcomes("--- PASS: TestAB (0s)\nPASS\n", 0), ["p/TestA did not finish"]);
    }

    #[test]
    fn a_crash_after_the_test_is_noticed() {
        assert_eq!(outcomes("--- PASS: TestA (0s)\npanic: late\n", 2), ["p/TestA did not finish"]);
    }
}
