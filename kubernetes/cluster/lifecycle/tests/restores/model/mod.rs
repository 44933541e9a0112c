//! A cluster of one or three servers, a worker, a spare machine, and at most one backup target.
//!
//! It assumes that the clocks agree, and that a minute passes between two steps. A restore may take any backup that
//! still exists, as with `--from` and `--to`. Interrupted joins, copied disks and rotations are in `tests/operators`,
//! and the data of a claim is in `volume-backup`'s model.
//!
//! | module | what it is |
//! |---|---|
//! | `world` | the machines and the target, and what running servers do by themselves |
//! | `commands` | what each command does once its plans allow it |
//! | `invariants` | what must hold in every state |
//! | `histories` | counterexamples to earlier rules, and to leaving one out |

pub mod commands;
pub mod histories;
pub mod invariants;
pub mod world;

use std::mem::discriminant;

use lifecycle::{Refusal, plan::Intent};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use self::{
    commands::{Interruption, Promote, Restore},
    world::{HOSTS, Process, SPARE, Target, WORKER, World},
};

/// The starts, stops and repairs after the last event of a random history.
const FINAL_STEPS: usize = 6;

/// The numbers are those of hosts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    Start(usize),
    /// Also a crash.
    Stop(usize),
    /// The host's cluster backs up its writes.
    Copy(usize),
    Reconnect,
    /// That includes deleting a damaged statement, as the refusal advises.
    RepairTarget,
    Mount(usize),

    Write(usize),
    /// The machine still reaches the target.
    CutOff(usize),
    TargetFails,
    /// The statements of replacements cannot be read.
    DamageTarget,
    Unmount(usize),
    LoseDisk(usize),
    Restore(Restore),
    Recover {
        host: usize,
        is_forced: bool,
        is_interrupted: bool,
    },
    Promote(Promote),
    Reset(usize),
    Join {
        host: usize,
        server: usize,
    },
}

impl Step {
    /// Whether it counts towards the bound.
    fn is_event(self) -> bool {
        !matches!(
            self,
            Self::Start(_) | Self::Stop(_) | Self::Copy(_) | Self::Reconnect | Self::RepairTarget | Self::Mount(_)
        )
    }
}

/// The first state and the steps of a history with this many events. It has refused commands too.
pub fn random_history(seed: u64, events: u8, is_wanted: fn(Step) -> bool) -> (World, Vec<Step>) {
    let mut random = StdRng::seed_from_u64(seed);
    let servers = if random.random_bool(0.75) { 3 } else { 1 };
    let first = World::new(servers, if random.random() { Target::Works } else { Target::Missing });
    let mut world = first.clone();
    let mut steps = Vec::new();
    let mut final_steps = 0;
    while final_steps < FINAL_STEPS {
        final_steps += usize::from(world.events == events);
        let is_event = world.events < events && random.random_bool(0.3);
        let mut possible = if is_event { world.event_steps() } else { world.routine_steps() };
        possible.retain(|step| is_wanted(*step));
        // Most of the possible steps are restores, so a kind of step is chosen first.
        let mut kinds: Vec<_> = possible.iter().map(discriminant).collect();
        kinds.dedup();
        let Some(kind) = kinds.choose(&mut random) else { continue };
        possible.retain(|step| discriminant(step) == *kind);
        let step = *possible.choose(&mut random).expect("a step has this kind");
        let _ = world.take(step);
        steps.push(step);
    }
    (first, steps)
}

impl World {
    /// A refusal changes nothing.
    pub fn take(&mut self, step: Step) -> Result<(), Refusal> {
        match step {
            Step::Start(host) => self.start(host)?,
            Step::Stop(host) => self.hosts[host].process = Process::Off,
            Step::Copy(host) => self.back_up(host),
            Step::Reconnect => self.cut_off = None,
            Step::RepairTarget => self.repair_target(),
            Step::Mount(host) => self.mount(host),
            Step::Write(host) => self.write(host),
            Step::CutOff(host) => self.cut_off = Some(host),
            Step::TargetFails => self.target = Target::Away,
            Step::DamageTarget => self.target = Target::Damaged,
            Step::Unmount(host) => self.unmount(host),
            Step::LoseDisk(host) => self.lose_disk(host),
            Step::Restore(restore) => self.restore(restore)?,
            Step::Recover { host, is_forced, is_interrupted } => self.recover(host, is_forced, is_interrupted)?,
            Step::Promote(promote) => self.promote(promote)?,
            Step::Reset(host) => self.reset(host)?,
            Step::Join { host, server } => self.join(host, server)?,
        }
        self.events += u8::from(step.is_event());
        self.settle();
        Ok(())
    }

    /// The steps that a history may have any number of.
    pub fn routine_steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        for (index, host) in self.hosts.iter().enumerate().take(WORKER) {
            if host.process != Process::Off {
                steps.push(Step::Stop(index));
            } else if host.disk.server.is_some() || host.unmounted.is_some() && host.has_pod_network {
                // Any other machine would create a cluster with keys of its own.
                steps.push(Step::Start(index));
            }
            steps.extend(host.unmounted.map(|_| Step::Mount(index)));
        }
        if self.written != 0 {
            steps.extend(self.one_server_of_each_cluster().map(Step::Copy));
        }
        steps.extend(self.cut_off.map(|_| Step::Reconnect));
        steps.extend(matches!(self.target, Target::Away | Target::Damaged).then_some(Step::RepairTarget));
        steps
    }

    pub fn event_steps(&self) -> Vec<Step> {
        let mut steps: Vec<Step> = self.one_server_of_each_cluster().map(Step::Write).collect();
        if self.target == Target::Works {
            steps.extend([Step::TargetFails, Step::DamageTarget]);
        }
        // The servers are alike until the first event, so it need not be tried on each.
        for host in (0..HOSTS).filter(|host| self.events > 0 || [0, SPARE, WORKER].contains(host)) {
            if host != WORKER {
                self.add_accidents(host, &mut steps);
            }
            if self.hosts[host].process == Process::Off {
                self.add_commands(host, &mut steps);
            } else {
                self.add_promotions(host, &mut steps);
            }
        }
        steps
    }

    fn one_server_of_each_cluster(&self) -> impl Iterator<Item = usize> {
        let cluster = |host: usize| self.server(host).map(|server| server.cluster);
        self.serving()
            .filter(move |host| self.serving().all(|other| other >= *host || cluster(other) != cluster(*host)))
    }

    fn add_accidents(&self, host: usize, steps: &mut Vec<Step>) {
        steps.extend(self.cut_off.is_none().then_some(Step::CutOff(host)));
        if self.server(host).is_some() && self.hosts[host].unmounted.is_none() {
            steps.extend([Step::Unmount(host), Step::LoseDisk(host)]);
        }
    }

    fn add_commands(&self, host: usize, steps: &mut Vec<Step>) {
        for (is_forced, is_interrupted) in [(false, false), (true, false), (false, true)] {
            steps.push(Step::Recover { host, is_forced, is_interrupted });
        }
        if self.server(host).is_some() && self.hosts[host].unmounted.is_none() {
            steps.push(Step::Reset(host));
        }
        for server in self.one_server_of_each_cluster().filter(|server| self.reaches(host, *server)) {
            let members = self.cluster_of(server).members | (1 << host);
            steps.extend((members.count_ones() <= 3).then_some(Step::Join { host, server }));
        }
        for backup in self.readable_backups() {
            for (replaces, is_forced) in [(false, false), (true, false), (false, true), (true, true)] {
                let restore = Restore::new(host, backup, Intent { replaces, is_forced });
                let interruptions = [None, Some(Interruption::WhileInstalling), Some(Interruption::BeforeStatement)];
                steps.extend(interruptions.map(|interruption| Step::Restore(Restore { interruption, ..restore })));
                if replaces && self.target != Target::Missing {
                    steps.push(Step::Restore(Restore { names_target: false, ..restore }));
                }
            }
        }
    }

    fn add_promotions(&self, host: usize, steps: &mut Vec<Step>) {
        if !self.serves(host) || self.cluster_of(host).descent.lineage.branch().is_none() {
            return;
        }
        for is_forced in [false, true] {
            for (names_target, is_interrupted) in [(true, false), (true, true), (false, false)] {
                steps.push(Step::Promote(Promote { host, is_forced, names_target, is_interrupted }));
            }
        }
    }
}
