//! The next status of a maintenance. It does no I/O.
//!
//! - Only machines of one batch are under way, and none begins after a failure.
//! - A server begins only if the others have a majority without it. With fewer than three, all others must run.
//! - A machine reboots only when it is drained, and has the only current copy of no volume.

use std::collections::BTreeMap;

use crate::{
    object::{Phase, Progress, Spec, Status, Step, Target},
    report::Stage,
    request::Machine,
};

/// After so long, a step that does not say what it waits for gets a hint.
const SLOW_MINUTES: i64 = 3;

#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub machines: BTreeMap<String, Machine>,
    /// Whether each server that has a vote is ready.
    pub servers: BTreeMap<String, bool>,
    /// For a node that a replicated volume cannot do without, the reason.
    pub needed: BTreeMap<String, String>,
    /// For a node that is being drained, what is left to do. `None` once it is empty.
    pub drains: BTreeMap<String, Option<String>>,
    pub now: i64,
}

impl Facts {
    fn is_healthy(&self, name: &str) -> bool {
        self.machines.get(name).is_some_and(|machine| machine.is_ready) && self.servers.get(name) != Some(&false)
    }

    /// What keeps this machine from going down now.
    fn obstacle(&self, spec: &Spec, name: &str) -> Option<String> {
        if !self.is_healthy(name) {
            return Some("it is not ready".into());
        }
        // A machine of an upgrade that was cancelled finishes by itself.
        let is_finishing = |other: &&Machine| {
            let outcome = other.report.as_ref().and_then(|report| report.outcome.as_ref());
            other.is_ready && outcome.is_some_and(|outcome| outcome.id != spec.id && outcome.stage.is_under_way())
        };
        if let Some(other) = self.machines.values().find(is_finishing) {
            return Some(format!("{} is still in an earlier upgrade", other.name));
        }
        let down = Vec::from_iter(self.servers.keys().map(String::as_str).filter(|name| !self.is_healthy(name)));
        let spare = self.servers.len().saturating_sub(1) / 2;
        if self.servers.contains_key(name) && down.len() >= spare.max(1) {
            return Some(format!("the servers would lose their majority while {} is down", down.join(", ")));
        }
        // An upgrade does not interrupt the I/O of a volume.
        self.needed.get(name).filter(|_| spec.upgrade.is_none()).cloned()
    }
}

pub fn next(spec: &Spec, status: &Status, facts: &Facts) -> Status {
    let is_late = spec.deadline.is_some_and(|deadline| facts.now >= deadline);
    let first = if spec.upgrade.is_some() { Step::Preparing } else { Step::Waiting };
    let follow = |target: &Target| {
        let known = status.machines.iter().find(|known| known.name == target.name);
        let (step, message) = advance(spec, target, known.map_or(first, |known| known.step), is_late, facts);
        // A drain begins with the cordon.
        let has_begun = step != Step::Draining || facts.drains.contains_key(&target.name);
        let since = known.filter(|known| known.step == step && has_begun).map_or(facts.now, |known| known.since);
        let minutes = (facts.now - since) / 60;
        let is_slow = matches!(step, Step::Preparing | Step::Upgrading | Step::Rebooting) && minutes >= SLOW_MINUTES;
        let message = if is_slow && message.is_empty() {
            format!("no news for {minutes} minutes. It may wait for apt; see `journalctl -u rudder` there")
        } else {
            message
        };
        Progress { name: target.name.clone(), step, since, message }
    };
    let mut machines = Vec::from_iter(spec.targets().map(follow));
    let has = |machines: &[Progress], steps: &[Step]| machines.iter().any(|machine| steps.contains(&machine.step));
    let is_busy = has(&machines, &[Step::Upgrading, Step::Draining, Step::Rebooting]);
    let done = machines.iter().filter(|machine| machine.step == Step::Done).count();
    let phase = if done == machines.len() {
        Phase::Succeeded
    } else if has(&machines, &[Step::Failed]) && (!is_busy || spec.cancelled) {
        Phase::Failed
    } else if spec.cancelled || (is_late && !is_busy) {
        Phase::Cancelled
    } else {
        Phase::Running
    };
    if phase == Phase::Running && !is_busy && !has(&machines, &[Step::Preparing]) {
        begin_batch(spec, &mut machines, facts);
    }
    let message = match phase {
        Phase::Cancelled if !spec.cancelled => format!("the window has closed, after: {}", status.message),
        Phase::Cancelled | Phase::Succeeded => String::new(),
        Phase::Running | Phase::Failed => summarize(&machines),
    };
    let ended = (phase != Phase::Running).then_some(facts.now);
    Status { action: spec.action(), phase, ended, progress: format!("{done}/{}", machines.len()), message, machines }
}

/// Follows a machine through the step that it is in.
fn advance(spec: &Spec, target: &Target, step: Step, is_late: bool, facts: &Facts) -> (Step, String) {
    let name = target.name.as_str();
    let quiet = |step| (step, String::new());
    let Some(machine) = facts.machines.get(name) else {
        return if step == Step::Done { quiet(step) } else { (Step::Failed, "its Node was deleted".into()) };
    };
    let outcome = machine.report.as_ref().and_then(|report| report.outcome.as_ref()).filter(|it| it.id == spec.id);
    let message = outcome.map(|outcome| outcome.message.clone()).unwrap_or_default();
    let has_rebooted = spec.upgrade.is_none() && machine.boot_id != target.boot_id;
    match (step, outcome.map(|outcome| outcome.stage)) {
        (Step::Done, _) => quiet(step),
        (Step::Failed, _) | (_, Some(Stage::Failed)) => (Step::Failed, message),
        (_, stage) if (has_rebooted || stage == Some(Stage::Done)) && facts.is_healthy(name) => quiet(Step::Done),
        (Step::Preparing, Some(_)) => quiet(Step::Waiting),
        (Step::Preparing | Step::Upgrading | Step::Rebooting, _) if !machine.is_ready => {
            (step, "it is not ready".into())
        }
        (Step::Upgrading, Some(Stage::Ordered)) => {
            (step, "it begins as soon as neither apt nor dpkg runs there".into())
        }
        (Step::Upgrading, Some(Stage::Trying)) => (step, "it is trying the new program".into()),
        (Step::Upgrading, Some(Stage::Installing)) => (step, "it is installing the package".into()),
        (Step::Draining, _) if is_late => quiet(Step::Waiting),
        (Step::Draining, _) => match facts.obstacle(spec, name).map(Some).or_else(|| facts.drains.get(name).cloned()) {
            Some(None) => quiet(Step::Rebooting),
            left => (step, left.flatten().unwrap_or_default()),
        },
        _ => quiet(step),
    }
}

fn begin_batch(spec: &Spec, machines: &mut [Progress], facts: &Facts) {
    let is_in = |batch: &[Target], machine: &Progress| batch.iter().any(|target| target.name == machine.name);
    let Some(waiting) = machines.iter().find(|machine| machine.step == Step::Waiting) else { return };
    let Some(batch) = spec.batches.iter().find(|batch| is_in(batch, waiting)) else { return };
    let sick = machines.iter().find(|machine| machine.step == Step::Done && !facts.is_healthy(&machine.name));
    let sick = sick.filter(|sick| facts.machines.contains_key(&sick.name));
    let sick = sick.map(|sick| format!("{} is no longer ready", sick.name));
    for machine in machines.iter_mut().filter(|machine| machine.step == Step::Waiting && is_in(batch, machine)) {
        match sick.clone().or_else(|| facts.obstacle(spec, &machine.name)) {
            Some(obstacle) => machine.message = obstacle,
            None => {
                machine.step = if spec.upgrade.is_some() { Step::Upgrading } else { Step::Draining };
                machine.since = facts.now;
            }
        }
    }
}

fn summarize(machines: &[Progress]) -> String {
    let is_news =
        |machine: &&Progress| !matches!(machine.step, Step::Waiting | Step::Done) || !machine.message.is_empty();
    let first = machines.iter().filter(is_news).min_by_key(|machine| machine.step != Step::Failed);
    first.map(Progress::to_string).unwrap_or_default()
}

impl std::fmt::Display for Progress {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let step = match self.step {
            Step::Preparing => "is fetching and checking its package",
            Step::Waiting => "is waiting",
            Step::Upgrading => "is upgrading",
            Step::Draining => "is being drained",
            Step::Rebooting => "is rebooting",
            Step::Done => "is done",
            Step::Failed => "has failed",
        };
        write!(formatter, "{} {step}{}{}", self.name, if self.message.is_empty() { "" } else { ": " }, self.message)
    }
}
