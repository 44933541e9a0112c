//! Every order of a few restores, recoveries and promotions, with any of their flags, among starts, stops and accidents.
//! The program's own plans make the decisions, and a breadth-first search visits every state.
//!
//! The model has a cluster of one or three servers, a spare machine, and at most one backup target. It assumes that
//! the clocks agree, and that a minute passes between two steps. Writes and joins are in `tests/operators`.
//!
//! `RUDDER_TEST_RESTORES=COMMANDS,ACCIDENTS` sets a larger bound.

mod commands;
mod world;

use std::collections::{BTreeMap, HashSet, VecDeque};

use lifecycle::plan::Intent;

use self::{
    commands::{Interruption, Restore},
    world::{HOSTS, Host, SPARE, Target, World},
};

type Condition = (&'static str, fn(&World) -> bool);

const INVARIANTS: [Condition; 6] = [
    ("a rollback leaves one cluster once its servers meet", rollback_leaves_one_cluster),
    ("a replaced cluster does not serve while it can read the target", replaced_clusters_stay_off),
    ("a serving majority stops only for a command that has named it", |world| !world.has_stopped_unasked),
    ("both sides of a split report it", splits_are_reported),
    ("a stopped cluster can be rolled back without the target", rollback_needs_no_target),
    ("the guide to a lost cluster leads to one cluster", guide_works),
];

/// Plans that refuse everything would keep most of the invariants.
const REACHABLE: [Condition; 3] = [
    ("a trial serves beside its original", |world| {
        world.serving_pairs().any(|(one, other)| one.descent.is_trial() && !other.descent.is_trial())
    }),
    ("two clusters serve as rivals", |world| {
        world.serving_pairs().any(|(one, other)| one.descent.is_rival_of(&other.descent))
    }),
    ("a promoted trial serves", |world| world.serving().any(|(_, server)| server.descent.is_promoted)),
];

/// How many commands and accidents a history may have. Starts, stops and repairs are not limited.
struct Bound {
    commands: i64,
    accidents: u8,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Start(usize),
    Stop(usize),
    /// The machine still reaches the target.
    CutOff(usize),
    Reconnect,
    TargetFails,
    TargetReturns,
    /// Also `rudder reset`.
    LoseDisk(usize),
    Restore(Restore),
    Recover(usize),
    Promote {
        host: usize,
        is_forced: bool,
    },
}

impl Step {
    fn is_accident(&self) -> bool {
        match self {
            Self::CutOff(_) | Self::TargetFails | Self::LoseDisk(_) => true,
            Self::Restore(restore) => restore.interruption.is_some(),
            _ => false,
        }
    }

    /// `None` if a plan refuses it.
    fn take(self, last: &World) -> Option<World> {
        let mut world = last.clone();
        world.accidents += u8::from(self.is_accident());
        match self {
            Self::Start(host) => world.start(host).ok()?,
            Self::Stop(host) => world.hosts[host].is_running = false,
            Self::CutOff(host) => world.cut_off = Some(host),
            Self::Reconnect => world.cut_off = None,
            Self::TargetFails => world.target = Target::Away,
            Self::TargetReturns => world.target = Target::Works,
            Self::LoseDisk(host) => world.hosts[host] = Host::default(),
            Self::Restore(restore) => world.restore(restore).ok()?,
            Self::Recover(host) => world.recover(host).ok()?,
            Self::Promote { host, is_forced } => world.promote(host, is_forced).ok()?,
        }
        world.settle();
        Some(world)
    }
}

impl Bound {
    fn steps(&self, world: &World) -> Vec<Step> {
        let mut steps = Vec::new();
        for (index, host) in world.hosts.iter().enumerate() {
            if host.server.is_some() {
                steps.push(if host.is_running { Step::Stop(index) } else { Step::Start(index) });
                steps.push(Step::LoseDisk(index));
            }
            steps.extend(world.cut_off.is_none().then_some(Step::CutOff(index)));
            // The servers are alike until the first command, so it need not be tried on each.
            let is_distinct = world.commands > 0 || index == 0 || index == SPARE;
            if world.commands < self.commands && is_distinct {
                add_commands(world, index, &mut steps);
            }
        }
        steps.extend(world.cut_off.map(|_| Step::Reconnect));
        steps.extend((world.target == Target::Works).then_some(Step::TargetFails));
        steps.extend((world.target == Target::Away).then_some(Step::TargetReturns));
        steps.retain(|step| !step.is_accident() || world.accidents < self.accidents);
        steps
    }

    /// Returns the number of states. `found` gets the shortest history that breaks an invariant or reaches a goal.
    fn search(&self, found: &mut BTreeMap<&'static str, String>) -> usize {
        let firsts = [Target::Works, Target::Missing].map(|target| [3, 1].map(|servers| (servers, target)));
        let mut queue: VecDeque<(World, String)> = firsts
            .into_iter()
            .flatten()
            .map(|(servers, target)| (World::new(servers, target), format!("{servers} servers, target {target:?}")))
            .collect();
        let mut seen: HashSet<World> = queue.iter().map(|(world, _)| world.clone()).collect();
        while let Some((world, history)) = queue.pop_front() {
            for (conditions, wanted) in [(&INVARIANTS[..], false), (&REACHABLE[..], true)] {
                for (name, condition) in conditions {
                    if !found.contains_key(name) && condition(&world) == wanted {
                        found.insert(*name, history.clone());
                    }
                }
            }
            for step in self.steps(&world) {
                if let Some(next) = step.take(&world).filter(|next| !seen.contains(next)) {
                    seen.insert(next.clone());
                    queue.push_back((next, format!("{history}\n  {step:?}")));
                }
            }
        }
        seen.len()
    }
}

fn add_commands(world: &World, host: usize, steps: &mut Vec<Step>) {
    if world.hosts[host].is_running {
        if world.server(host).is_some_and(|server| server.descent.lineage.branch().is_some()) {
            steps.extend([false, true].map(|is_forced| Step::Promote { host, is_forced }));
        }
        return;
    }
    steps.extend(world.server(host).map(|_| Step::Recover(host)));
    // `--from` and `--from-server` can choose the backups of any cluster that has served.
    for backup in 0..world.backups.len() {
        for (replaces, is_forced) in [(false, false), (true, false), (false, true), (true, true)] {
            let restore = Restore { host, backup, intent: Intent { replaces, is_forced }, interruption: None };
            let interruptions = [None, Some(Interruption::WhileInstalling), Some(Interruption::BeforeStatement)];
            steps.extend(interruptions.map(|interruption| Step::Restore(Restore { interruption, ..restore })));
        }
    }
}

fn rollback_leaves_one_cluster(world: &World) -> bool {
    world.serving_pairs().all(|(one, other)| one.expected.succeeds != Some(other.descent.generation))
}

fn replaced_clusters_stay_off(world: &World) -> bool {
    world.target != Target::Works || world.serving().all(|(_, server)| !server.expected.is_given_up)
}

/// A trial is meant to run beside other clusters, but not beside a second one of its own branch.
fn splits_are_reported(world: &World) -> bool {
    world.serving_pairs().all(|(one, other)| {
        let has_trial = one.descent.is_trial() || other.descent.is_trial();
        let is_split = !has_trial || one.descent.lineage.trials == other.descent.lineage.trials;
        !is_split || one.descent.is_rival_of(&other.descent)
    })
}

fn rollback_needs_no_target(world: &World) -> bool {
    if world.target != Target::Away || world.hosts.iter().any(|host| host.is_running) {
        return true;
    }
    (0..HOSTS).all(|host| {
        let Some(backup) = world.own_backup(host) else { return true };
        [false, true].into_iter().all(|replaces| {
            let intent = Intent { replaces, is_forced: false };
            world.clone().restore(Restore { host, backup, intent, interruption: None }).is_ok()
        })
    })
}

/// The former servers boot afterwards if there is a target to tell them. Without one the guide keeps them off.
fn guide_works(world: &World) -> bool {
    // Stopping the servers and ending the accidents are steps, so every state leads to one that is checked.
    if world.hosts.iter().any(|host| host.is_running) || world.cut_off.is_some() || world.target == Target::Away {
        return true;
    }
    let mut world = world.clone();
    world.hosts[SPARE] = Host::default();
    let intent = Intent { replaces: true, is_forced: false };
    if world.restore(Restore { host: SPARE, backup: 0, intent, interruption: None }).is_err() {
        return false;
    }
    let booting = if world.target == Target::Works { 0..HOSTS } else { SPARE..HOSTS };
    for host in booting {
        // A former server may be refused.
        let _ = world.start(host);
        world.settle();
    }
    world.serving().filter(|(_, server)| !server.descent.is_trial()).map(|(host, _)| host).eq([SPARE])
}

#[test]
fn no_order_of_commands_splits_or_stops_a_cluster_unasked() {
    let bounds = std::env::var("RUDDER_TEST_RESTORES").unwrap_or_else(|_| "1,1 2,0".into());
    let mut found = BTreeMap::new();
    for bound in bounds.split(' ') {
        let (commands, accidents) = bound.split_once(',').expect("RUDDER_TEST_RESTORES is COMMANDS,ACCIDENTS");
        let bound = Bound { commands: commands.parse().unwrap(), accidents: accidents.parse().unwrap() };
        let states = bound.search(&mut found);
        println!("{states} states with {commands} commands and {accidents} accidents");
    }
    let violation = |(name, _): &Condition| Some(format!("violated: {name}\n{}\n", found.get(name)?));
    let violations: String = INVARIANTS.iter().filter_map(violation).collect();
    assert!(violations.is_empty(), "{violations}");
    for (name, _) in REACHABLE {
        assert!(found.contains_key(name), "never reached: {name}");
    }
}
