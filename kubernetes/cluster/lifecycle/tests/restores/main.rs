//! Every order of a few recovery commands, writes and accidents, among any starts, stops and repairs. The program's own
//! plans make the decisions, and Stateright visits every state.
//!
//! `RUDDER_TEST_RESTORES=EVENTS` sets a larger bound. `script/long-run operators --model` replays histories on real servers.

mod model;

use stateright::{Checker, HasDiscoveries, Model, Property};

use self::model::{
    Step,
    histories::HISTORIES,
    invariants::{GOALS, INVARIANTS},
    random_history,
    world::{Target, World},
};

const EVENTS: u8 = 1;
/// Beyond the bound, this many random histories of [`RANDOM_EVENTS`] are checked, and ten times as many for each further
/// event of the bound.
const SEEDS: u64 = 1000;
const RANDOM_EVENTS: u8 = 6;

struct Restores {
    servers: usize,
    /// How many commands, writes and accidents a history may have.
    events: u8,
}

impl Model for Restores {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        [Target::Works, Target::Missing].map(|target| World::new(self.servers, target)).into()
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        steps.extend(world.routine_steps());
        if world.events < self.events {
            steps.extend(world.event_steps());
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        next.take(step).ok().map(|()| next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        // A property is a function pointer, so it cannot capture its row of the table.
        fn invariant<const ROW: usize>() -> Property<Restores> {
            Property::always(INVARIANTS[ROW].0, |_, world| INVARIANTS[ROW].1(world))
        }
        fn goal<const ROW: usize>() -> Property<Restores> {
            Property::sometimes(GOALS[ROW].0, |_, world| GOALS[ROW].1(world))
        }
        let invariants: [_; INVARIANTS.len()] = [
            invariant::<0>(),
            invariant::<1>(),
            invariant::<2>(),
            invariant::<3>(),
            invariant::<4>(),
            invariant::<5>(),
            invariant::<6>(),
            invariant::<7>(),
        ];
        let goals: [_; GOALS.len()] = [goal::<0>(), goal::<1>(), goal::<2>(), goal::<3>()];
        invariants.into_iter().chain(goals).collect()
    }
}

fn bound() -> u8 {
    std::env::var("RUDDER_TEST_RESTORES").map_or(EVENTS, |text| text.parse().expect("a number of events"))
}

fn describe(first: &World, steps: &[Step]) -> String {
    let steps: String = steps.iter().map(|step| format!("\n  {step:?}")).collect();
    format!("{} servers, target {:?}{steps}", first.serving().count(), first.target)
}

fn search(model: Restores) -> impl Checker<Restores> {
    let Restores { servers, events } = model;
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    println!("{} states of {servers} servers with up to {events} events", checker.unique_state_count());
    for (name, _) in INVARIANTS {
        if let Some(path) = checker.discovery(name) {
            let first = path.clone().into_states().remove(0);
            panic!("violated: {name}\n{}", describe(&first, &path.into_actions()));
        }
    }
    checker
}

/// Returns the last state, or the first invariant that is violated. Steps that are not possible are left out.
fn follow(first: &World, steps: &[Step]) -> Result<World, &'static str> {
    let mut world = first.clone();
    for step in steps {
        let is_possible = world.routine_steps().contains(step) || world.event_steps().contains(step);
        if is_possible
            && world.take(*step).is_ok()
            && let Some((name, _)) = INVARIANTS.iter().find(|(_, holds)| !holds(&world))
        {
            return Err(name);
        }
    }
    Ok(world)
}

/// Leaves out steps of a history for as long as it still violates an invariant.
fn shrink(first: &World, mut steps: Vec<Step>) -> Vec<Step> {
    let without = |steps: &[Step], index: usize| [&steps[..index], &steps[index + 1..]].concat();
    while let Some(index) = (0..steps.len()).rfind(|index| follow(first, &without(&steps, *index)).is_err()) {
        steps.remove(index);
    }
    steps
}

#[test]
fn no_order_of_commands_loses_data_or_splits_or_stops_a_cluster_unasked() {
    // An only server has far fewer states.
    let checkers = [Restores { servers: 3, events: bound() }, Restores { servers: 1, events: bound() + 1 }].map(search);
    for (name, _) in GOALS {
        assert!(checkers.iter().any(|checker| checker.discovery(name).is_some()), "never reached: {name}");
    }
}

#[test]
fn longer_random_histories_keep_the_invariants() {
    for seed in 0..SEEDS * 10u64.pow(bound().saturating_sub(EVENTS).into()) {
        let (first, steps) = random_history(seed, RANDOM_EVENTS, |_| true);
        if follow(&first, &steps).is_err() {
            let steps = shrink(&first, steps);
            panic!("violated: {}\n{}", follow(&first, &steps).unwrap_err(), describe(&first, &steps));
        }
    }
}

#[test]
fn the_known_histories_keep_the_invariants_and_end_as_expected() {
    for history in HISTORIES {
        let world = follow(&World::new(history.servers, history.target), history.steps);
        let serving = world.map(|world| world.serving().collect::<Vec<_>>());
        assert_eq!(serving.as_deref(), Ok(history.serving), "{}", history.name);
    }
}
