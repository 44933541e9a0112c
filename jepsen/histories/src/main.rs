//! Generated histories: etcd judges how Pintle is operated.
//!
//! A seed gives a sequence of an operator's steps ([`history`]). It runs on etcd, on Pintle, and on an etcd that Pintle
//! takes over on the way ([`run`]). After each step ([`operator`]), every member of the [`cluster`] must serve the same
//! [`state`] as etcd did.

mod certificates;
mod cluster;
mod history;
mod member;
mod operator;
mod run;
mod state;
mod takeover;

use std::{ops::RangeInclusive, path::PathBuf, sync::Mutex, thread};

use anyhow::{Result, ensure};
use clap::Parser;

use crate::{history::History, member::Program, run::Verdict};

/// Runs generated sequences of an operator's steps on etcd and on Pintle, and compares what they serve. Needs root.
#[derive(Parser)]
struct Options {
    /// Seeds and ranges of seeds, such as `17` or `1-500`.
    #[arg(required = true, value_parser = range)]
    seeds: Vec<RangeInclusive<u64>>,
    /// The program to test.
    #[arg(long)]
    pintle: PathBuf,
    /// An etcd with `etcdutl` beside it [default: that of `script/setup --test`].
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// The number of random steps in a history.
    #[arg(long, default_value_t = 8)]
    steps: usize,
    /// How many histories run at a time.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
    /// Keeps the data and logs of failed runs, in $TMPDIR.
    #[arg(long)]
    keep: bool,
    /// Only prints the steps.
    #[arg(long)]
    print: bool,
}

fn range(text: &str) -> Result<RangeInclusive<u64>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Ok(first.parse()?..=last.parse()?)
}

fn main() -> Result<()> {
    let options = Options::parse();
    let seeds = options.seeds.into_iter().flatten();
    if options.print {
        seeds.for_each(|seed| println!("seed {seed}\n{}", History::generate(seed, options.steps)));
        return Ok(());
    }
    let etcd = Program::Etcd(options.etcd.unwrap_or_else(launch::etcd));
    let pintle = Program::Pintle(options.pintle);
    let seeds = Mutex::new(seeds);
    let next = || seeds.lock().expect("counting does not panic").next();
    let judge = |seed| {
        let history = History::generate(seed, options.steps);
        let verdict = run::judge(&history, &etcd, &pintle, options.keep)?;
        match &verdict {
            Verdict::Same => println!("seed {seed}: same"),
            Verdict::EtcdFailed(why) => println!("seed {seed}: same until etcd failed {why}"),
            Verdict::Differs(why) => println!("seed {seed}: DIFFERS {why}\n{history}"),
        }
        Ok((seed, verdict))
    };
    let verdicts = thread::scope(|scope| {
        let job = || std::iter::from_fn(next).map(judge).collect::<Result<Vec<_>>>();
        let jobs: Vec<_> = (0..options.jobs).map(|_| scope.spawn(job)).collect();
        jobs.into_iter().map(|job| job.join().expect("a job does not panic")).collect::<Result<Vec<_>>>()
    })?;
    let mut same = 0;
    let mut partial = 0;
    let mut differing = Vec::new();
    for (seed, verdict) in verdicts.into_iter().flatten() {
        match verdict {
            Verdict::Same => same += 1,
            Verdict::EtcdFailed(_) => partial += 1,
            Verdict::Differs(_) => differing.push(seed),
        }
    }
    println!("{same} the same, {partial} the same until etcd failed, {} different", differing.len());
    ensure!(differing.is_empty(), "Pintle differs from etcd with the seeds {differing:?}");
    ensure!(same > 0, "etcd finished no history");
    Ok(())
}
