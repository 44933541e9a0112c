//! Runs each case as PID 1 of a test machine of its own, with libtest's command line and closing line.

use std::{
    env,
    fmt::Display,
    io::{self, Read as _, Write as _},
    process::{Command, ExitCode},
    thread,
    time::Instant,
};

use parking_lot::Mutex;

/// Names the case that this process runs.
const CASE_VARIABLE: &str = "TESTKIT_CASE";
const AT_A_TIME: usize = 2;

/// A name, and a function that starts while the process has one thread.
pub type Case = (&'static str, fn());

/// A list of [`Case`]s from the paths of functions, which after the word `async` are all asynchronous.
#[macro_export]
macro_rules! cases {
    (async $($function:path),* $(,)?) => {
        vec![$((stringify!($function), (|| $crate::block_on($function())) as fn())),*]
    };
    ($($function:path),* $(,)?) => {
        vec![$((stringify!($function), $function as fn())),*]
    };
}

/// Reports a check that this machine cannot make. `script/test` repeats these lines at its end.
pub fn skip(check: &str, reason: impl Display) {
    // libtest would capture `eprintln!`, and drop it when the test passes.
    let _ = io::stderr().write_all(format!("SKIPPED {check}: {reason}\n").as_bytes());
}

/// The name of the case that this process runs, for a function that serves several cases.
pub fn current_case() -> Option<String> {
    env::var(CASE_VARIABLE).ok()
}

#[derive(Default)]
struct Arguments {
    filters: Vec<String>,
    skips: Vec<String>,
    is_exact: bool,
    only_ignored: bool,
    lists: bool,
    streams: bool,
    threads: Option<usize>,
}

impl Arguments {
    fn parse(mut words: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut parsed = Self::default();
        while let Some(word) = words.next() {
            let (flag, value) = word.split_once('=').map_or((&*word, None), |(flag, value)| (flag, Some(value)));
            let mut value = || value.map(str::to_owned).or_else(|| words.next()).ok_or(format!("{flag} needs a value"));
            match flag {
                "--exact" => parsed.is_exact = true,
                "--ignored" => parsed.only_ignored = true,
                "--list" => parsed.lists = true,
                "--nocapture" | "--no-capture" => parsed.streams = true,
                "--skip" => parsed.skips.push(value()?),
                "--test-threads" => {
                    let count = value()?.parse().ok().filter(|count| *count > 0);
                    parsed.threads = Some(count.ok_or("--test-threads needs a positive number")?);
                }
                "--color" | "--format" => drop(value()?),
                "--include-ignored" | "--show-output" | "--quiet" | "-q" => {}
                _ if flag.starts_with('-') => return Err(format!("unknown flag {flag}")),
                _ => parsed.filters.push(word),
            }
        }
        Ok(parsed)
    }

    fn selects(&self, name: &str) -> bool {
        let matches = |filter: &String| if self.is_exact { name == filter } else { name.contains(filter) };
        let is_wanted = self.filters.is_empty() || self.filters.iter().any(matches);
        is_wanted && !self.only_ignored && !self.skips.iter().any(matches)
    }
}

/// The cases start in their order, so the longest should come first.
pub fn main(cases: &[Case]) -> ExitCode {
    main_with(env::args().skip(1), cases)
}

/// Like [`main`], for a program that has further arguments of its own. The cases see all of them.
pub fn main_with(arguments: impl Iterator<Item = String>, cases: &[Case]) -> ExitCode {
    if let Some(name) = current_case() {
        let (_, case) = cases.iter().find(|case| case.0 == name).expect("the case exists");
        let status = test_machine::status_of(|| {
            case();
            0
        });
        return ExitCode::from(u8::from(!status.success()));
    }
    let arguments = match Arguments::parse(arguments) {
        Ok(arguments) => arguments,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::FAILURE;
        }
    };
    let names: Vec<&str> = cases.iter().map(|case| case.0).filter(|name| arguments.selects(name)).collect();
    if arguments.lists {
        names.iter().for_each(|name| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }

    println!("\nrunning {} tests", names.len());
    let began = Instant::now();
    let threads = arguments.threads.unwrap_or(AT_A_TIME).min(names.len());
    let queue = Mutex::new(names.iter().copied());
    let failed = Mutex::new(Vec::new());
    let next = || queue.lock().next();
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(name) = next() {
                    if !run(name, arguments.streams || threads == 1).expect("the test can start itself") {
                        failed.lock().push(name);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner();
    if !failed.is_empty() {
        println!("\nfailures:\n    {}", failed.join("\n    "));
    }
    println!(
        "\ntest result: {}. {} passed; {} failed; 0 ignored; 0 measured; {} filtered out; finished in {:.2}s\n",
        verdict(failed.is_empty()),
        names.len() - failed.len(),
        failed.len(),
        cases.len() - names.len(),
        began.elapsed().as_secs_f64(),
    );
    ExitCode::from(u8::from(!failed.is_empty()))
}

/// Returns whether the case has passed. Unless it `streams`, its output is printed in one piece at its end.
fn run(name: &str, streams: bool) -> io::Result<bool> {
    let began = Instant::now();
    let mut printed = Vec::new();
    let (mut output, writer) = io::pipe()?;
    let mut command = Command::new(env::current_exe()?);
    command.args(env::args_os().skip(1)).env(CASE_VARIABLE, name);
    // script/test signals only the runner when its time is up.
    launch::die_with_parent(&mut command);
    if !streams {
        command.stdout(writer.try_clone()?).stderr(writer.try_clone()?);
    }
    let mut case = command.spawn()?;
    drop((command, writer));
    output.read_to_end(&mut printed)?;
    let passed = case.wait()?.success();
    let seconds = began.elapsed().as_secs();
    println!("{}test {name} ... {} ({seconds} s)", String::from_utf8_lossy(&printed), verdict(passed));
    Ok(passed)
}

fn verdict(passed: bool) -> &'static str {
    if passed { "ok" } else { "FAILED" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_are_selected_as_by_libtest() {
        let selected = |line: &str| {
            let arguments = Arguments::parse(line.split_whitespace().map(str::to_owned))?;
            Ok::<_, String>(["a::x", "a::xy", "b::2"].map(|name| u8::from(arguments.selects(name))))
        };
        assert_eq!(selected("--test-threads 2 --color never"), Ok([1, 1, 1]));
        assert_eq!(selected("xy b::"), Ok([0, 1, 1]));
        assert_eq!(selected("--exact a::x b::"), Ok([1, 0, 0]));
        assert_eq!(selected("--skip xy --skip=b"), Ok([1, 0, 0]));
        assert_eq!(selected("--ignored"), Ok([0, 0, 0]));
        assert_eq!(selected("--exatc a"), Err("unknown flag --exatc".into()));
        assert_eq!(selected("--test-threads=0"), Err("--test-threads needs a positive number".into()));
    }
}
