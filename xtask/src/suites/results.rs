//! Reads the output of `go test -v`.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    Failed,
    Skipped,
}

impl Outcome {
    pub fn word(self) -> &'static str {
        match self {
            Outcome::Passed => "passed",
            Outcome::Failed => "failed",
            Outcome::Skipped => "skipped",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestResult {
    /// `program/TestName/subtest`
    pub name: String,
    pub outcome: Outcome,
}

/// The result of the test `function`, followed by those of its subtests. A test without a result has failed, and so has
/// one whose program did not succeed.
pub fn parse(program: &str, function: &str, log: &str, has_succeeded: bool) -> Vec<TestResult> {
    let mut own = Outcome::Failed;
    let mut subtests = Vec::new();
    for (name, outcome) in log.lines().filter_map(parse_line) {
        if name == function {
            own = outcome;
        } else if is_below(name, function) {
            subtests.push(TestResult { name: format!("{program}/{name}"), outcome });
        }
    }
    let outcome = if has_succeeded { own } else { Outcome::Failed };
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

    fn outcomes(log: &str, has_succeeded: bool) -> Vec<String> {
        let results = parse("p", "TestA", log, has_succeeded);
        results.iter().map(|result| format!("{} {}", result.name, result.outcome.word())).collect()
    }

    #[test]
    fn subtests_follow_their_test() {
        let log =
            "=== RUN TestA\n--- FAIL: TestA (1.00s)\n    --- PASS: TestA/x_(y) (0.50s)\n    --- SKIP: TestA/z (0s)\n";
        assert_eq!(outcomes(log, false), ["p/TestA failed", "p/TestA/x_(y) passed", "p/TestA/z skipped"]);
    }

    #[test]
    fn a_test_that_did_not_run_has_failed() {
        assert_eq!(outcomes("--- PASS: TestAB (0s)\nPASS\n", true), ["p/TestA failed"]);
    }

    #[test]
    fn a_crash_after_the_test_is_a_failure() {
        assert_eq!(outcomes("--- PASS: TestA (0s)\npanic: late\n", false), ["p/TestA failed"]);
    }
}
