//! One run: a cluster that has just started, a scene, its faults, and the comparison of the final state.

use std::{collections::BTreeSet, hash::Hasher, time::Duration};

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::{
    control_plane, faults, host, kubelet,
    machine::State,
    objects::Objects,
    outcome,
    requests::Requests,
    scene::{self, Scene},
    schedule::{Fault, Schedule},
    world::{Trace, World},
};

/// The final state is taken after this long without a write.
const QUIET: Duration = Duration::from_secs(10);
/// The same for the run without faults, which has nothing to compare with. It is above all periods of controllers.
const QUIET_WITHOUT_FAULTS: Duration = Duration::from_secs(45);
/// How long a case waits for its controllers to fill their caches.
const CONTROLLERS_START: Duration = Duration::from_secs(3);
/// How long the cluster may take to reach its final state.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(900);

/// A cluster with ready nodes and no workloads. Every run starts from a copy of it.
pub struct Cluster {
    pub world: &'static World,
    revision: i64,
    initial: Objects,
}

/// What happens in a run besides the scene.
#[derive(Clone)]
pub enum Variation {
    /// No faults.
    Reference,
    /// Random faults from this list.
    Seed(u64, Vec<Fault>),
    /// The controllers crash after this write.
    CrashAfter(usize),
    /// No faults, but this controller does not run.
    Without(String),
}

#[derive(Default, Serialize, Deserialize)]
pub struct Report {
    pub failure: Option<String>,
    /// Equal for runs with the same writes at the same times.
    pub digest: u64,
    pub writes: usize,
    pub seconds: u64,
    pub faults: Vec<Fault>,
    /// Who has written which resource.
    pub writers: BTreeSet<(String, String)>,
    pub outcome: Vec<String>,
}

async fn quiet(world: &World, duration: Duration) {
    let began = host::elapsed();
    loop {
        let end = world.trace.lock().last_write.max(began) + duration;
        if end <= host::elapsed() {
            return;
        }
        sleep(end - host::elapsed()).await;
    }
}

impl Cluster {
    pub async fn start() -> Result<Self> {
        let world: &'static World = Box::leak(Box::default());
        let report_panic = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            report_panic(panic);
            world.fail(panic);
        }));
        let started = async {
            control_plane::start_api_server(world).await;
            control_plane::start_controllers(world);
            for name in kubelet::NODES {
                kubelet::set_state(world, name, State::Running);
            }
            world.machines.lock().values_mut().for_each(|machine| machine.intended = State::Running);
            quiet(world, QUIET).await;
        };
        if timeout(SETTLE_TIMEOUT, started).await.is_err() {
            world.fail("timed out");
        }
        if let Some(failure) = &*world.failure.borrow() {
            bail!("the cluster did not start: {failure}");
        }
        let initial = world.objects.lock().clone();
        Ok(Self { world, revision: *world.revision.borrow(), initial })
    }

    /// This uses the cluster up. `reference` is the report of the scene's run without faults.
    pub async fn run(&self, scene: &Scene, variation: &Variation, reference: Option<&Report>) -> Report {
        let world = self.world;
        let began = host::elapsed();
        *world.requests.lock() = Requests { page_size: scene.page_size, ..Requests::default() };
        if scene.is_case {
            control_plane::run_only(world, scene.controllers.clone());
            sleep(CONTROLLERS_START).await;
        }
        *world.trace.lock() = Trace { oldest_backup: self.revision, ..Trace::default() };
        world.history.lock().writers.clear();
        self.prepare(scene, variation, reference).await;
        let played = async {
            scene::play(world, scene).await?;
            self.settle(scene, reference).await
        };
        let mut failures = world.failure.subscribe();
        let outcome = tokio::select! {
            biased;
            _ = failures.wait_for(Option::is_some) => Ok(Vec::new()),
            outcome = played => outcome,
        };
        let outcome = outcome.inspect_err(|error| world.fail(format_args!("{error:#}"))).unwrap_or_default();
        let trace = world.trace.lock();
        Report {
            failure: world.failure.borrow().clone(),
            digest: trace.digest.finish(),
            writes: trace.writes,
            seconds: (host::elapsed() - began).as_secs(),
            faults: world.schedule.lock().started.clone(),
            writers: world.history.lock().writers.clone(),
            outcome,
        }
    }

    async fn prepare(&self, scene: &Scene, variation: &Variation, reference: Option<&Report>) {
        let pending = match variation {
            Variation::Reference => Vec::new(),
            Variation::Seed(seed, faults) => {
                host::seed(*seed);
                let faults: Vec<_> = faults.iter().copied().filter(|fault| scene.allows(*fault)).collect();
                Schedule::random(&faults, reference.map_or(0, |reference| reference.writes))
            }
            Variation::CrashAfter(write) => vec![(*write, Fault::ControllersCrash)],
            Variation::Without(controller) => {
                let mut others = self.world.control_plane.enabled.lock().clone();
                others.retain(|other| other != controller);
                control_plane::run_only(self.world, others);
                Vec::new()
            }
        };
        let pending = pending.into_iter().map(|(write, fault)| faults::prepare(self.world, write, fault)).collect();
        let written = reference.iter().flat_map(|reference| &reference.writers).map(|(_, resource)| resource.clone());
        let resources = written.chain(["nodes".to_owned()]).collect::<BTreeSet<_>>().into_iter().collect();
        *self.world.schedule.lock() = Schedule { pending, resources, ..Schedule::default() };
    }

    /// Waits until the faults have healed and the state is that of the reference. Returns its description.
    async fn settle(&self, scene: &Scene, reference: Option<&Report>) -> Result<Vec<String>> {
        let world = self.world;
        let mut difference = Vec::new();
        let settled = async {
            let mut compared_at = None;
            loop {
                let active = world.schedule.lock().active.clone();
                active.close();
                active.wait().await;
                quiet(world, if reference.is_some() { QUIET } else { QUIET_WITHOUT_FAULTS }).await;
                let writes = world.trace.lock().writes;
                if !active.is_empty() || compared_at.replace(writes) == Some(writes) {
                    continue;
                }
                let outcome = outcome::describe(&world.objects.lock(), self.revision, &scene.ignore);
                let Some(reference) = reference else { return outcome };
                difference = outcome::difference(&reference.outcome, &outcome);
                if !difference.is_empty() {
                    // A restart rewrites some objects, and leaves them as they were before the scene.
                    let initial = outcome::describe(&self.initial, 0, &scene.ignore);
                    difference.retain(|(_, line)| !initial.contains(line));
                }
                if difference.is_empty() {
                    return outcome;
                }
            }
        };
        match timeout(SETTLE_TIMEOUT, settled).await {
            Ok(outcome) => Ok(outcome),
            Err(_) if difference.is_empty() => bail!("the writes never stop"),
            Err(_) => {
                let lines: Vec<_> = difference.iter().map(|(run, line)| format!("  {run}: {line}")).collect();
                bail!("the final state differs:\n{}", lines.join("\n"))
            }
        }
    }
}
