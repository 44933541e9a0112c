//! One claim's data through every order of a few drills, restores, moves and accidents. The decisions are those of
//! `rudder restore`, the controller and the volume's state, and Stateright visits every state.
//!
//! There are a server, a worker, a spare machine and one backup target. A restore here replaces the cluster; which
//! servers then stop is checked in `rudder-lifecycle`. What a node does with its task is the model's own.
//!
//! `RUDDER_TEST_CLAIMS=EVENTS` sets a larger bound. Real servers replay the [`histories`].

mod commands;
mod histories;
mod world;

use stateright::{Checker as _, Expectation, Model, Property};

use self::{
    commands::Restore,
    histories::{HISTORIES, Node, Operation},
    world::{DRILL, NAMES, Name, SERVER, SPARE, WORKER, World},
};
use crate::restore::recovery::Grace;

const EVENTS: u8 = 2;

struct Claims {
    /// How many commands and accidents a history may have.
    events: u8,
}

/// The numbers are those of machines.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// The nodes, the controller and the pod take one step each. An event may come after any of them.
    Round,
    Write,
    Copy,
    /// The servers' check that a failed `verify` or restore has asked for.
    ReadBack,
    /// A machine that has lost its disk, its Node or its cluster joins again.
    PowerOn(usize),
    Mount(usize),
    TargetReturns,

    PowerOff(usize),
    LoseDisk(usize),
    Unmount(usize),
    TargetFails,
    DamageCopies,
    Verify,
    /// A whole drill on the spare machine under this name, and its reset.
    Drill(Name),
    /// The spare machine joins under this name.
    Join(Name),
    DeleteNode(Name),
    Restore(Restore),
    Move(Name),
    RestoreVolume {
        node: Name,
        takes_oldest: bool,
    },
    Cancel,
}

impl Step {
    fn is_event(self) -> bool {
        !matches!(
            self,
            Self::Round
                | Self::Write
                | Self::Copy
                | Self::ReadBack
                | Self::PowerOn(_)
                | Self::Mount(_)
                | Self::TargetReturns
        )
    }
}

impl World {
    /// `None` if the step is refused or impossible.
    fn take(&mut self, step: Step) -> Option<()> {
        self.events += u8::from(step.is_event());
        match step {
            Step::Round => self.round(),
            Step::Write => self.write(1 << self.events)?,
            Step::Copy => self.request_copy()?,
            Step::ReadBack => self.read_back()?,
            Step::PowerOn(machine) => self.power_on(machine)?,
            Step::Mount(machine) => self.mount(machine)?,
            Step::TargetReturns => self.is_target_away = false,
            Step::PowerOff(machine) => self.power_off(machine),
            Step::LoseDisk(machine) => self.lose_disk(machine),
            Step::Unmount(machine) => self.unmount(machine)?,
            Step::TargetFails => self.is_target_away = true,
            Step::DamageCopies => self.damage_copies()?,
            Step::Verify => self.verify()?,
            Step::Drill(name) => self.drill(name)?,
            Step::Join(name) => self.join(name)?,
            Step::DeleteNode(name) => self.delete_node(name)?,
            Step::Restore(restore) => self.restore(restore)?,
            Step::Move(node) => self.start_move(node)?,
            Step::RestoreVolume { node, takes_oldest } => self.restore_volume(node, takes_oldest)?,
            Step::Cancel => self.cancel()?,
        }
        Some(())
    }

    fn add_events(&self, steps: &mut Vec<Step>) {
        for machine in [SERVER, WORKER, SPARE].into_iter().filter(|machine| self.machines[*machine].is_on) {
            steps.extend([Step::PowerOff(machine), Step::LoseDisk(machine), Step::Unmount(machine)]);
        }
        steps.extend((!self.is_target_away).then_some(Step::TargetFails));
        steps.extend([Step::DamageCopies, Step::Verify, Step::Cancel]);
        for name in NAMES {
            steps.extend([Step::Drill(name), Step::Join(name), Step::DeleteNode(name), Step::Move(name)]);
            steps.extend([false, true].map(|takes_oldest| Step::RestoreVolume { node: name, takes_oldest }));
        }
        for (machine, name) in [(SERVER, NAMES[SERVER]), (SPARE, NAMES[SPARE]), (SPARE, NAMES[SERVER])] {
            for grace in [Grace::UntilDeleted, Grace::Seconds(60), Grace::Forever] {
                steps.extend(
                    [false, true].map(|rolls_back| Step::Restore(Restore { machine, name, grace, rolls_back })),
                );
            }
        }
    }
}

impl Model for Claims {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        // Each difference from the first one counts as an event.
        let others = [World::new(WORKER, true), World::new(SERVER, false)].map(|world| World { events: 1, ..world });
        [World::new(SERVER, true)].into_iter().chain(others).collect()
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        steps.extend([Step::Round, Step::Write, Step::Copy, Step::ReadBack]);
        steps.extend([SERVER, WORKER, SPARE].map(Step::PowerOn));
        steps.extend([SERVER, WORKER, SPARE].map(Step::Mount));
        steps.extend(world.is_target_away.then_some(Step::TargetReturns));
        if world.events < self.events {
            world.add_events(steps);
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        next.take(step).map(|()| next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("every write is in a directory, in a copy or set aside", |_, world: &World| {
                world.expected.written & !world.kept_writes() == 0
            }),
            Property::always("the pod finds older data only if a command has named it", |_, world: &World| {
                !world.expected.has_found_other_data
            }),
            Property::always("no copy has a drill's data", |_, world: &World| {
                world.copies.iter().all(|copy| copy.data & DRILL == 0)
            }),
            Property::always("a claim that is ok restores", |_, world| ok_restores(world)),
            Property::always("the manual's commands lead back to a running pod", |_, world| manual_works(world)),
            Property::sometimes("a drill's directory is set aside", |_, world: &World| {
                world.machines[SPARE].set_aside & DRILL != 0
            }),
            Property::sometimes("the claim is ok on the spare machine", |_, world: &World| {
                world.volume.home.node == NAMES[SPARE] && world.is_ok()
            }),
        ]
    }
}

/// If all machines were lost now, a restore would give a pod the data of the newest copy.
fn ok_restores(world: &World) -> bool {
    if !world.is_ok() {
        return true;
    }
    let Some(newest) = world.copies.last() else { return false };
    let has_node = world.machine_named(world.home()).is_some_and(|machine| world.machines[machine].is_on);
    let restored = world.restored_volume(false, Grace::UntilDeleted, true, world.restores.clone());
    let is_chosen = restored.pinned_snapshot() == Some(world::snapshot(world.copies.len() - 1).as_str());
    has_node && is_chosen && !newest.is_known_as_damaged
}

/// Every state leads to one that is checked, since rounds and repairs are steps without a limit.
fn manual_works(world: &World) -> bool {
    if world.is_target_away || world.copies.is_empty() || !world.is_at_rest() {
        return true;
    }
    let mut world = world.clone();
    if world.server.is_none() {
        let restore = Restore { machine: SPARE, name: NAMES[SPARE], grace: Grace::UntilDeleted, rolls_back: false };
        world.machines[SPARE].name = None;
        world.restore(restore).expect("the target works");
        world.settle();
    }
    if !world.is_pod_running {
        let server = world.machines[world.server.expect("it was restored")].name.expect("it is a node");
        let home = world.home();
        let node =
            if world.machine_named(home).is_some_and(|machine| world.machines[machine].is_on) { home } else { server };
        if world.restore_volume(node, false).is_none() {
            // The command says that the claim is busy, and names this cure.
            world.cancel();
            world.settle();
            world.restore_volume(node, false);
        }
        world.settle();
    }
    world.is_pod_running && !world.expected.has_found_other_data
}

#[test]
fn no_order_of_commands_loses_a_claims_data_or_gives_it_older_data_unasked() {
    let events = std::env::var("RUDDER_TEST_CLAIMS").map_or(EVENTS, |text| text.parse().expect("a number of events"));
    let checker = Claims { events }.checker().spawn_bfs().join();
    println!("{} states with up to {events} events", checker.unique_state_count());
    let mut violations = String::new();
    for (name, path) in checker.discoveries() {
        if checker.model().property(name).expectation == Expectation::Always {
            let home = path.clone().into_states()[0].home();
            violations += &format!("violated: {name}\nthe claim is on {home}, and then: {:?}\n", path.into_actions());
        }
    }
    assert!(violations.is_empty(), "{violations}");
    checker.assert_properties();
}

/// The spare machine stands for a new one with the server's name.
fn perform(world: &mut World, operation: Operation) -> Option<()> {
    let name = |node: Node| NAMES[if node == Node::Server { SERVER } else { WORKER }];
    let server = name(Node::Server);
    let restore =
        |machine, rolls_back| Step::Restore(Restore { machine, name: server, grace: Grace::UntilDeleted, rolls_back });
    match operation {
        Operation::Write(write) => world.write(write),
        Operation::BackUp => world.take(Step::Copy),
        Operation::Unmount(node) => world.take(Step::Unmount(world.machine_named(name(node))?)),
        Operation::Mount(node) => world.take(Step::Mount(world.machine_named(name(node))?)),
        Operation::Move(node) => world.take(Step::Move(name(node))),
        Operation::RestoreVolume(node) => world.take(Step::RestoreVolume { node: name(node), takes_oldest: false }),
        Operation::LoseAll => [SERVER, WORKER].into_iter().try_for_each(|machine| world.take(Step::LoseDisk(machine))),
        Operation::Drill => world.take(Step::Drill(server)),
        Operation::Restore => world.take(restore(SPARE, false)),
        Operation::RollBack => world.take(restore(world.server?, true)),
    }
}

#[test]
fn the_pod_finds_what_the_histories_say() {
    for (name, history) in HISTORIES {
        let mut world = World::new(SERVER, true);
        for (operation, expected) in *history {
            assert!(perform(&mut world, *operation).is_some(), "{name}: {operation:?} is refused");
            world.settle();
            let node = if world.home() == NAMES[SERVER] { Node::Server } else { Node::Worker };
            let found = world.is_pod_running.then_some((node, world.expected.latest));
            assert_eq!(found, *expected, "{name}: after {operation:?}");
        }
    }
}
