//! How many instructions a put, a get, a transaction and a delivered event take, from the socket to the disk and back,
//! against what is recorded in `recorded.txt`. Counted by callgrind in a member on one thread, so that two runs differ
//! by next to nothing. More than a tenth above the record fails. With `PINTLE_REWRITE=1` the record is written anew.
//!
//! This program is both: the test, and, under valgrind, what is counted.

mod counts;
mod http2;
mod member;
mod workloads;

use std::{env, path::Path, process::ExitCode};

use counts::Counts;

/// As in the server.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Set to a directory for the process that is counted.
const COUNTED_IN: &str = "PINTLE_INSTRUCTIONS_IN";
const TEST: &str = "a_request_takes_no_more_instructions_than_recorded";
/// A tenth.
const TOLERANCE_PERCENT: u64 = 10;
const HEAD: &str = "\
# Instructions per operation; the test beside this file compares with them. Written anew by
# PINTLE_REWRITE=1 script/test --test instructions
";

fn main() -> ExitCode {
    let done = match env::var_os(COUNTED_IN) {
        Some(dir) => workloads::run(Path::new(&dir)),
        None if !is_asked_for() => Ok(()),
        None if has_flag("--list") => {
            println!("{TEST}: test");
            Ok(())
        }
        None => check(),
    };
    if let Err(error) = done {
        eprintln!("{TEST}: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Cargo passes on libtest's arguments, which say which tests to run.
fn is_asked_for() -> bool {
    let matches = |filter: &String| if has_flag("--exact") { filter == TEST } else { TEST.contains(filter) };
    let (mut filters, mut skips) = (Vec::new(), Vec::new());
    let mut arguments = env::args().skip(1);
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--skip" => skips.extend(arguments.next()),
            "--color" | "--format" | "--logfile" | "--test-threads" => drop(arguments.next()),
            flag if flag.starts_with('-') => skips.extend(flag.strip_prefix("--skip=").map(str::to_owned)),
            _ => filters.push(argument),
        }
    }
    (filters.is_empty() || filters.iter().any(matches)) && !skips.iter().any(matches) && !has_flag("--ignored")
}

fn has_flag(flag: &str) -> bool {
    env::args().any(|argument| argument == flag)
}

fn check() -> anyhow::Result<()> {
    anyhow::ensure!(
        !cfg!(debug_assertions),
        "what is recorded is of the release profile: script/test --test instructions"
    );
    let recorded_in = Path::new("tests/instructions/recorded.txt");
    let profiles = Path::new(env!("CARGO_TARGET_TMPDIR")).join("instructions");
    let dir = tempfile::tempdir()?;
    let found = counts::count((COUNTED_IN, dir.path()), &profiles)?;
    println!("{TEST}: profiles for callgrind_annotate are in {}", profiles.display());
    if env::var_os("PINTLE_REWRITE").is_some() {
        return counts::write(&recorded_in, HEAD, &found);
    }
    let (report, is_worse) = compare(&counts::read(&recorded_in)?, &found)?;
    anyhow::ensure!(!is_worse, "more than {TOLERANCE_PERCENT} % above what is recorded:\n{report}");
    print!("{report}");
    Ok(())
}

/// A line for each workload, and whether one of them takes too many.
fn compare(recorded: &Counts, found: &Counts) -> anyhow::Result<(String, bool)> {
    let names = |counts: &Counts| counts.keys().cloned().collect::<Vec<_>>().join(", ");
    anyhow::ensure!(
        recorded.keys().eq(found.keys()),
        "recorded are {}, counted were {}; record anew",
        names(recorded),
        names(found)
    );
    let (mut report, mut is_worse) = (String::new(), false);
    for ((name, &recorded), &found) in recorded.iter().zip(found.values()) {
        let verdict = if found * 100 > recorded * (100 + TOLERANCE_PERCENT) {
            is_worse = true;
            ", too many"
        } else if found * 100 < recorded * (100 - TOLERANCE_PERCENT) {
            ", fewer: record anew with PINTLE_REWRITE=1"
        } else {
            ""
        };
        let change = (found as f64 / recorded as f64 - 1.0) * 100.0;
        report += &format!("{name}: recorded {recorded}, found {found} instructions ({change:+.1} %){verdict}\n");
    }
    Ok((report, is_worse))
}
