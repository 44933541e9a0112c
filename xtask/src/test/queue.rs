//! Runs jobs side by side, each with its output in a file.

use std::{
    ffi::OsString,
    fs::File,
    path::Path,
    process::{Command, Stdio},
    sync::{Mutex, mpsc},
    thread,
    time::Instant,
    vec,
};

use anyhow::{Context as _, Result, ensure};

use super::report::{Outcome, Report};

/// After this many seconds a program is ended, so that its output is shown.
const TIMEOUT_SECONDS: &str = "2700";

pub struct Job {
    /// For a test program, its package's directory and its target: `storage:golden`.
    pub name: String,
    pub command: Command,
}

pub struct Queue {
    jobs: Mutex<vec::IntoIter<Job>>,
    workers: usize,
    niceness: u8,
}

impl Queue {
    pub fn new(jobs: Vec<Job>, workers: usize, niceness: u8) -> Self {
        Queue { jobs: jobs.into_iter().into(), workers, niceness }
    }

    fn next(&self) -> Option<Job> {
        self.jobs.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).next()
    }

    /// Returns when all jobs have ended.
    fn drain(&self, logs: &Path, outcomes: &mpsc::Sender<Outcome>) {
        let work = || {
            while let Some(job) = self.next() {
                let began = Instant::now();
                let log = logs.join(job.name.replace(['/', ':'], "-") + ".log");
                let result = execute(&job, self.niceness, &log);
                // The receiver ends only after the last sender.
                let _ = outcomes.send(Outcome { name: job.name, took: began.elapsed(), log, result });
            }
        };
        thread::scope(|scope| {
            for _ in 0..self.workers {
                scope.spawn(work);
            }
        });
    }
}

/// Runs all jobs, and reports each when it has ended. The lanes run side by side, and the queues of a lane in turn.
pub fn run(lanes: &[&[Queue]], logs: &Path, report: &mut Report) {
    let (sender, outcomes) = mpsc::channel();
    thread::scope(|scope| {
        for lane in lanes {
            let sender = sender.clone();
            scope.spawn(move || lane.iter().for_each(|queue| queue.drain(logs, &sender)));
        }
        drop(sender);
        outcomes.into_iter().for_each(|outcome| report.add(&outcome));
    });
}

fn execute(job: &Job, niceness: u8, log: &Path) -> Result<()> {
    let log = File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
    let mut command = Command::new("nice");
    command.arg(format!("-n{niceness}")).args(["timeout", "--verbose", "--foreground", "-k10", TIMEOUT_SECONDS]);
    command.arg(job.command.get_program()).args(job.command.get_args());
    command.envs(job.command.get_envs().filter_map(|(name, value)| Some((name, OsString::from(value?)))));
    command.current_dir(job.command.get_current_dir().unwrap_or(Path::new(".")));
    let status = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).status()?;
    ensure!(status.success(), "{status}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_stops_no_other_job_and_fails_the_run() {
        let logs = tempfile::tempdir().unwrap();
        let job = |name: &str| Job { name: name.to_owned(), command: Command::new(name) };
        let queues = [Queue::new(vec![job("false"), job("true")], 1, 0), Queue::new(vec![job("missing")], 2, 19)];
        let mut report = Report::new(3, false);
        run(&[&queues], logs.path(), &mut report);
        assert_eq!(report.finish("").unwrap_err().to_string(), "2 of 3 test programs and checks failed");
    }
}
