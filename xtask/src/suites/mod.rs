//! Runs other projects' test suites against our programs, and compares their results with the lists in `expected/`.
//! `docs/development/outside-suites.md` describes the folder of built suites.

mod expected;
mod options;
mod program;
mod results;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Mutex,
    thread,
};

use anyhow::{Context as _, Result, ensure};

pub use self::options::Options;
use self::{
    expected::Expected,
    program::Test,
    results::{Outcome, TestResult},
};

pub fn run_command(arguments: &[String]) -> Result<()> {
    if arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        print!("{}", options::HELP);
        return Ok(());
    }
    run(&Options::parse(arguments)?)
}

pub fn run(options: &Options) -> Result<()> {
    let mut failed = Vec::new();
    for suite in selected_suites(options)? {
        let surprises = run_suite(&suite, options).with_context(|| format!("the suite {suite}"))?;
        for surprise in &surprises {
            println!("UNEXPECTED in {suite}: {surprise}");
        }
        if !surprises.is_empty() {
            failed.push(suite);
        }
    }
    let logs = options.logs.display();
    ensure!(failed.is_empty(), "these suites have unexpected results: {}. The logs are in {logs}", failed.join(", "));
    Ok(())
}

/// The suites that have a list and a directory in the folder. Those without a directory are reported.
pub fn selected_suites(options: &Options) -> Result<Vec<String>> {
    let known = names_in(&options.lists, "tsv")?;
    let is_built = |suite: &String| options.folder.join(suite).is_dir();
    for suite in &options.suites {
        ensure!(known.contains(suite), "{suite} is not one of the suites {}", known.join(", "));
        ensure!(is_built(suite), "{} is missing", options.folder.join(suite).display());
    }
    if !options.suites.is_empty() {
        return Ok(options.suites.clone());
    }
    let (built, missing): (Vec<String>, Vec<String>) = known.into_iter().partition(is_built);
    ensure!(!built.is_empty(), "{} has none of the directories {}", options.folder.display(), missing.join(", "));
    if !missing.is_empty() {
        println!("Left out, because {} lacks them: {}", options.folder.display(), missing.join(", "));
    }
    Ok(built)
}

/// The sorted names of the files with this extension, without it.
fn names_in(directory: &Path, extension: &str) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))? {
        let path: PathBuf = entry?.path();
        if path.extension().is_some_and(|found| found == extension) {
            names.extend(path.file_stem().map(|name| name.to_string_lossy().into_owned()));
        }
    }
    names.sort();
    Ok(names)
}

/// Returns the results that the suite's list does not expect.
fn run_suite(suite: &str, options: &Options) -> Result<Vec<String>> {
    let expected = Expected::read(&options.lists.join(format!("{suite}.tsv")))?;
    let mut tests = Vec::new();
    for program in names_in(&options.folder.join(suite), "test")? {
        tests.extend(Test::list(suite, &program, options)?);
    }
    tests.retain(|test| test.name().contains(&options.filter));
    let (excluded, tests): (Vec<Test>, Vec<Test>) = tests.into_iter().partition(|test| expected.excludes(&test.name()));
    ensure!(!tests.is_empty(), "no test is selected");

    // Nothing says which programs a suite must have, so the reader has to see which it had.
    let mut programs: Vec<&str> = tests.iter().map(Test::program).collect();
    programs.dedup();

    let mut results = Vec::new();
    let mut to_run = Vec::new();
    let mut repeated = 0;
    for test in &tests {
        match options.resumes.then(|| test.logged_results()).flatten() {
            Some(earlier) if expected.surprises(&earlier).is_empty() => results.extend(earlier),
            earlier => {
                repeated += usize::from(earlier.is_some());
                to_run.push(test);
            }
        }
    }
    results.extend(run_tests(&to_run, &expected, options)?);
    results.sort_by(|first, second| first.name.cmp(&second.name));

    let is_top_level = |result: &&TestResult| result.name.matches('/').count() == 1;
    let count = |outcome| results.iter().filter(is_top_level).filter(|result| result.outcome == outcome).count();
    let [passed, skipped] = [Outcome::Passed, Outcome::Skipped].map(count);
    let failed = count(Outcome::Failed) + count(Outcome::Unfinished);
    let subtests = results.iter().filter(|result| !is_top_level(result));
    let passed_subtests = subtests.clone().filter(|result| result.outcome == Outcome::Passed).count();
    println!(
        "{suite}: {passed} passed, {failed} failed, {skipped} skipped, {} excluded; {passed_subtests} of {} subtests passed",
        excluded.len(),
        subtests.count()
    );
    println!("{suite}: the programs were {}", programs.join(", "));
    if options.resumes {
        let reused = tests.len() - to_run.len();
        println!("{suite}: {reused} tests reused from earlier logs, {repeated} repeated after an unexpected result");
    }
    let mut surprises = expected.surprises(&results);
    if options.filter.is_empty() {
        surprises.extend(expected.unused(&results));
    }
    Ok(surprises)
}

fn run_tests(tests: &[&Test], expected: &Expected, options: &Options) -> Result<Vec<TestResult>> {
    let queue = Mutex::new(tests.iter());
    let next = || queue.lock().expect("no thread panics with the queue").next();
    let work = || -> Result<Vec<TestResult>> {
        let mut all = Vec::new();
        while let Some(test) = next() {
            all.extend(test.run(&expected.exclusions(), options)?);
        }
        Ok(all)
    };
    let parts: Result<Vec<Vec<TestResult>>> = thread::scope(|scope| {
        let workers: Vec<_> = (0..options.jobs).map(|_| scope.spawn(work)).collect();
        workers.into_iter().map(|worker| worker.join().expect("a worker does not panic")).collect()
    });
    Ok(parts?.into_iter().flatten().collect())
}
