//! Chooses the runs that the options ask for, and prints their results.
//!
//! Between two runs this process must create no hash map and draw no random number. Otherwise a run would depend on
//! those before it, and its command would not repeat it.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::Ordering::Relaxed,
};

use anyhow::{Result, bail, ensure};
use clap::ValueEnum;
use tokio::runtime::Runtime;

use crate::{
    Options,
    fork::Child,
    host,
    run::{Cluster, Report, Variation},
    scene::Scene,
    schedule::Fault,
    world::IS_TOLD,
};

struct Run<'a> {
    scene: &'a Scene,
    variation: Variation,
    reference: Option<&'a Report>,
}

struct Campaign<'a> {
    options: &'a Options,
    runtime: Runtime,
    cluster: Cluster,
}

/// Returns whether all runs have passed.
pub fn run(options: &Options, mut scenes: Vec<Scene>) -> Result<bool> {
    if !options.cases {
        check_coverage(&scenes)?;
    }
    for name in scenes.iter().flat_map(|scene| &scene.controllers) {
        ensure!(account_of(name).is_some(), "a scene names {name}, which is no controller");
    }
    if let Some(unknown) = options.scene.iter().find(|name| scenes.iter().all(|scene| !scene.is_named(name))) {
        let names: Vec<_> = scenes.iter().map(|scene| scene.name.as_str()).collect();
        bail!("there is no scene {unknown}; the scenes are {}", names.join(", "));
    }
    scenes.retain(|scene| options.scene.is_empty() || options.scene.iter().any(|name| scene.is_named(name)));

    host::seed(0);
    let runtime = host::runtime()?;
    let cluster = runtime.block_on(Cluster::start())?;
    let campaign = Campaign { options, runtime, cluster };
    let references = scenes.iter().map(|scene| Run { scene, variation: Variation::Reference, reference: None });
    let references = campaign.execute(references.collect(), options.tell && options.seeds == 0)?;
    if references.iter().any(|report| report.failure.is_some()) {
        return Ok(false);
    }
    let reports = campaign.execute(plan(options, &scenes, &references), options.tell)?;

    let mut faults = BTreeMap::<Fault, usize>::new();
    reports.iter().flat_map(|report| &report.faults).for_each(|fault| *faults.entry(*fault).or_default() += 1);
    let failed = reports.iter().filter(|report| report.failure.is_some()).count();
    let writes: usize = reports.iter().map(|report| report.writes).sum();
    let minutes = reports.iter().map(|report| report.seconds).sum::<u64>() / 60;
    println!("{} runs, {failed} failed, {writes} writes, {minutes} simulated minutes: {faults:?}", reports.len());
    Ok(failed == 0)
}

fn check_coverage(scenes: &[Scene]) -> Result<()> {
    for (name, _) in controllers::known_controllers() {
        ensure!(scenes.iter().any(|scene| scene.controllers.iter().any(|one| one == name)), "{name} has no scene");
    }
    Ok(())
}

fn account_of(controller: &str) -> Option<&'static str> {
    let (_, account) = controllers::known_controllers().find(|(name, _)| *name == controller)?;
    Some(if account.is_empty() { crate::actors::MANAGER } else { account })
}

fn plan<'a>(options: &Options, scenes: &'a [Scene], references: &'a [Report]) -> Vec<Run<'a>> {
    let run = |index: usize, variation| Run { scene: &scenes[index], variation, reference: Some(&references[index]) };
    if !options.without_controllers && options.crash_after.is_none() {
        let faults = if options.fault.is_empty() { Fault::value_variants() } else { &options.fault };
        let seeds = options.seed..options.seed.saturating_add(options.seeds);
        let is_faulted = |index: &usize| faults.iter().any(|fault| scenes[*index].allows(*fault));
        let faulted: Vec<usize> = (0..scenes.len()).filter(is_faulted).collect();
        let turn = |seed: u64| Some(faulted[seed.checked_rem(faulted.len() as u64)? as usize]);
        return seeds.filter_map(|seed| Some(run(turn(seed)?, Variation::Seed(seed, faults.to_vec())))).collect();
    }
    let mut runs = Vec::new();
    for (index, scene) in scenes.iter().enumerate() {
        let variations: Vec<_> = match options.crash_after {
            Some(_) if !scene.allows(Fault::ControllersCrash) => Vec::new(),
            Some(Some(write)) => vec![Variation::CrashAfter(write)],
            Some(None) => (1..=references[index].writes).map(Variation::CrashAfter).collect(),
            None => scene.controllers.iter().cloned().map(Variation::Without).collect(),
        };
        runs.extend(variations.into_iter().map(|variation| run(index, variation)));
    }
    runs
}

impl Campaign<'_> {
    fn execute(&self, runs: Vec<Run>, is_told: bool) -> Result<Vec<Report>> {
        let cores = self.options.jobs.or(std::thread::available_parallelism().ok()).map_or(1, usize::from);
        let jobs = if is_told { 1 } else { cores };
        let mut waiting = runs.iter();
        let mut running = VecDeque::new();
        let mut reports = Vec::<Report>::new();
        loop {
            let is_stopped = self.options.fail_fast && reports.iter().any(|report| report.failure.is_some());
            for run in waiting.by_ref().take(if is_stopped { 0 } else { jobs - running.len() }) {
                let child = Child::spawn(|| {
                    IS_TOLD.store(is_told, Relaxed);
                    self.runtime.block_on(self.cluster.run(run.scene, &run.variation, run.reference))
                })?;
                running.push_back((run, child));
            }
            let Some((run, child)) = running.pop_front() else { return Ok(reports) };
            let mut report = child.wait(|failure| Report { failure: Some(failure), ..Report::default() })?;
            report.failure = verdict(run, &report);
            self.print(run, &report);
            reports.push(report);
        }
    }

    fn print(&self, run: &Run, report: &Report) {
        let mut arguments = match &run.variation {
            Variation::Reference => "--seeds 0".to_owned(),
            Variation::Seed(seed, _) => format!("--seed {seed}"),
            Variation::CrashAfter(write) => format!("--crash-after {write}"),
            Variation::Without(_) => "--without-controllers".to_owned(),
        };
        if self.options.cases {
            arguments += " --cases";
        }
        for fault in self.options.fault.iter().filter_map(Fault::to_possible_value) {
            arguments += &format!(" --fault {}", fault.get_name());
        }
        let Report { digest, writes, seconds, faults, .. } = report;
        let scene = &run.scene.name;
        println!("{scene} {arguments}: trace {digest:016x}, {writes} writes, {seconds} s, {faults:?}");
        if let Some(failure) = &report.failure {
            let program = std::env::args().next().unwrap_or_default();
            let scenes = self.options.scenes.display();
            println!("FAILED {failure}\nrepeat with: {program} --scenes {scenes} --scene {scene} {arguments} --tell");
        }
    }
}

fn verdict(run: &Run, report: &Report) -> Option<String> {
    match (&run.variation, &report.failure) {
        (Variation::Without(_), Some(_)) => None,
        (Variation::Without(controller), None) => Some(format!("the scene passes without {controller}")),
        (Variation::Reference, None) if !run.scene.is_case => {
            let has_written = |name: &str| report.writers.iter().any(|(writer, _)| Some(&**writer) == account_of(name));
            let idle = run.scene.controllers.iter().find(|name| !has_written(name))?;
            Some(format!("{idle} writes nothing in this scene"))
        }
        (_, failure) => failure.clone(),
    }
}
