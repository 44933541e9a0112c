//! What `script/test` prints: a line for each job, the output of those that fail, and the counts.

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Result, ensure};

pub struct Outcome {
    pub name: String,
    pub took: Duration,
    pub log: PathBuf,
    pub result: Result<()>,
}

#[derive(Default)]
pub struct Report {
    jobs: usize,
    show_output: bool,
    ended: usize,
    passed: usize,
    failed: usize,
    skips: Vec<String>,
    failures: Vec<String>,
}

impl Report {
    pub fn new(jobs: usize, show_output: bool) -> Self {
        Self { jobs, show_output, ..Self::default() }
    }

    pub fn add(&mut self, Outcome { name, took, log, result }: &Outcome) {
        let output = match fs::read(log) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) => format!("cannot read {}: {error}", log.display()),
        };
        let (passed, failed) = counts(&output, result.is_ok());
        self.ended += 1;
        self.passed += passed;
        self.failed += failed;
        let verdict = if result.is_ok() { "ok" } else { "FAILED" };
        println!("[{}/{}] {verdict} {name}: {passed} passed in {} s", self.ended, self.jobs, took.as_secs());
        if self.show_output || result.is_err() {
            println!("{output}");
        }
        // `testkit::skip` writes these lines.
        let skips = output.lines().filter_map(|line| line.split_once("SKIPPED "));
        self.skips.extend(skips.map(|(_, check)| format!("SKIPPED in {name}: {check}")));
        self.failures
            .extend(result.as_ref().err().map(|error| format!("FAILED {name}: {error:#}; see {}", log.display())));
    }

    pub fn finish(self, left_out: &str) -> Result<()> {
        println!("\n{left_out}");
        self.skips.iter().chain(&self.failures).for_each(|line| println!("{line}"));
        println!("{} passed, {} failed", self.passed, self.failed);
        ensure!(self.failures.is_empty(), "{} of {} test programs and checks failed", self.failures.len(), self.jobs);
        Ok(())
    }
}

/// The passed and failed tests in libtest's summaries. A job without one, such as the lint, counts as one test, and so
/// does a crash.
fn counts(output: &str, has_succeeded: bool) -> (usize, usize) {
    let summaries: Vec<&str> = output.lines().filter_map(|line| line.strip_prefix("test result: ")).collect();
    let sum = |word: &str| -> usize {
        let count = |summary: &&str| summary.split_once(word)?.0.rsplit(' ').next()?.parse::<usize>().ok();
        summaries.iter().filter_map(count).sum()
    };
    match has_succeeded {
        true if summaries.is_empty() => (1, 0),
        true => (sum(" passed;"), 0),
        false => (sum(" passed;"), sum(" failed;").max(1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summaries_are_added_and_a_crash_is_a_failure() {
        let good = "test result: ok. 12 passed; 0 failed; 0 ignored\n";
        let bad = format!("{good}test result: FAILED. 3 passed; 2 failed; 0 ignored\n");
        assert_eq!([counts(good, true), counts(&bad, false)], [(12, 0), (15, 2)]);
        assert_eq!([counts("", true), counts("", false), counts(good, false)], [(1, 0), (0, 1), (12, 1)]);
    }
}
