//! A suite's list of the tests that do not pass, each with its reason.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, bail, ensure};

use super::results::{Outcome, TestResult, is_below};

const HEADER: &str = "result\ttest\treason";

pub struct Expected {
    entries: Vec<Entry>,
}

struct Entry {
    /// None for an excluded test, which is not started. The result of an excluded subtest does not count.
    outcome: Option<Outcome>,
    /// A name, or with a final `*` the beginning of names.
    pattern: String,
}

impl Entry {
    /// An entry also covers the subtests of what it names.
    fn covers(&self, name: &str) -> bool {
        match self.pattern.strip_suffix('*') {
            Some(beginning) => name.starts_with(beginning),
            None => name == self.pattern || is_below(name, &self.pattern),
        }
    }
}

impl Expected {
    pub fn read(path: &Path) -> Result<Self> {
        let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        Expected::parse(&text).with_context(|| path.display().to_string())
    }

    fn parse(text: &str) -> Result<Self> {
        let mut lines = text.lines().filter(|line| !line.trim().is_empty());
        ensure!(lines.next() == Some(HEADER), "the first line must be {HEADER:?}");
        let entry = |line: &str| {
            let [result, pattern, reason] = line.split('\t').collect::<Vec<_>>()[..] else {
                bail!("{line:?} must have a result, a test and a reason, with tabs between them");
            };
            ensure!(!reason.trim().is_empty(), "{pattern} has no reason");
            let outcome = match result {
                "failed" => Some(Outcome::Failed),
                "skipped" => Some(Outcome::Skipped),
                "excluded" => None,
                _ => bail!("the result of {pattern} must be failed, skipped or excluded"),
            };
            Ok(Entry { outcome, pattern: pattern.to_owned() })
        };
        Ok(Expected { entries: lines.map(entry).collect::<Result<_>>()? })
    }

    pub fn excludes(&self, name: &str) -> bool {
        self.allows(name, None)
    }

    pub fn exclusions(&self) -> Vec<&str> {
        self.entries.iter().filter(|entry| entry.outcome.is_none()).map(|entry| entry.pattern.as_str()).collect()
    }

    fn allows(&self, name: &str, outcome: Option<Outcome>) -> bool {
        self.entries.iter().any(|entry| entry.outcome == outcome && entry.covers(name))
    }

    /// The tests that failed or skipped themselves without an entry, and the entries whose test had another result.
    pub fn surprises(&self, results: &[TestResult]) -> Vec<String> {
        let has_failed_subtest = |test: &TestResult| {
            results.iter().any(|result| result.outcome == Outcome::Failed && is_below(&result.name, &test.name))
        };
        let mut surprises = Vec::new();
        for result in results.iter().filter(|result| !self.excludes(&result.name)) {
            let is_expected = match result.outcome {
                Outcome::Passed => self.entries.iter().all(|entry| entry.pattern != result.name),
                outcome if self.allows(&result.name, Some(outcome)) => true,
                // A subtest fails its parents too, and is judged by itself.
                Outcome::Failed => has_failed_subtest(result),
                Outcome::Skipped | Outcome::Unfinished => false,
            };
            if !is_expected {
                surprises.push(format!("{} {}", result.name, result.outcome.word()));
            }
        }
        surprises
    }

    /// The entries that no result of a whole run has needed.
    pub fn unused(&self, results: &[TestResult]) -> Vec<String> {
        let unused = |entry: &Entry| {
            let outcome = entry.outcome?;
            let is_used = results.iter().any(|result| result.outcome == outcome && entry.covers(&result.name));
            (!is_used).then(|| format!("{} is listed as {}, but no such test did so", entry.pattern, outcome.word()))
        };
        self.entries.iter().filter_map(unused).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suites::results::parse;
    use Outcome::{Failed, Passed, Skipped};

    fn expected(lines: &str) -> Expected {
        Expected::parse(&format!("{HEADER}\n{lines}")).unwrap()
    }

    fn results(all: &[(&str, Outcome)]) -> Vec<TestResult> {
        all.iter().map(|(name, outcome)| TestResult { name: (*name).to_owned(), outcome: *outcome }).collect()
    }

    #[test]
    fn a_listed_subtest_does_not_excuse_its_siblings() {
        let list = expected("failed\tp/TestA/x\twhy");
        assert_eq!(list.surprises(&results(&[("p/TestA", Failed), ("p/TestA/x", Failed)])), [""; 0]);
        let both = results(&[("p/TestA", Failed), ("p/TestA/x", Failed), ("p/TestA/xy", Failed)]);
        assert_eq!(list.surprises(&both), ["p/TestA/xy failed"]);
    }

    #[test]
    fn a_listed_failure_does_not_excuse_a_test_that_did_not_finish() {
        let subtest = "--- FAIL: TestA/x (0s)\n";
        let both = format!("--- FAIL: TestA (0s)\n{subtest}");
        for list in ["failed\tp/TestA/x\twhy", "failed\tp/TestA\twhy"].map(expected) {
            assert_eq!(list.surprises(&parse("p", "TestA", &both, 1)), [""; 0]);
            for (log, status) in [(subtest, 1), (subtest, 137), (both.as_str(), 2)] {
                assert_eq!(list.surprises(&parse("p", "TestA", log, status)), ["p/TestA did not finish"]);
            }
        }
    }

    #[test]
    fn every_other_result_than_the_listed_one_is_unexpected() {
        let list = expected("failed\tp/TestA\twhy\nskipped\tp/TestB\twhy");
        let found = results(&[("p/TestA", Passed), ("p/TestB", Failed), ("p/TestC", Skipped), ("p/TestD", Failed)]);
        assert_eq!(list.surprises(&found), ["p/TestA passed", "p/TestB failed", "p/TestC skipped", "p/TestD failed"]);
    }

    #[test]
    fn an_entry_without_a_test_is_reported_unless_it_excludes() {
        let list = expected("failed\tp/TestGone\twhy\nexcluded\tp/TestInternal*\twhy");
        assert!(list.excludes("p/TestInternalCache"));
        assert_eq!(list.unused(&[]), ["p/TestGone is listed as failed, but no such test did so"]);
    }

    #[test]
    fn every_entry_of_the_lists_has_a_result_and_a_reason() {
        assert!(Expected::parse(&format!("{HEADER}\nfailed\tp/TestA\t")).is_err());
        for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/expected")).unwrap() {
            Expected::read(&entry.unwrap().path()).unwrap();
        }
    }
}
