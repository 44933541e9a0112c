//! One claim's data through commands and accidents, with the product's own code for the node's disk, the volume's state
//! and the controller.
//!
//! | file | job |
//! |---|---|
//! | `disk` | a root of volumes in memory |
//! | `world` | three machines, the store and a backup target, and what they do by themselves |
//! | `events` | the commands and the accidents |
//! | `promises` | what is checked |
//!
//! One test takes every order of a few events, and lets the cluster come to rest after each. The other takes long random
//! histories, in which events come at any step, tasks and answers are late, reports get lost and nodes die between two
//! changes of their disk. `RUDDER_TEST_CLAIMS=EVENTS` and `RUDDER_TEST_SEEDS=COUNT` set larger bounds.

mod disk;
mod events;
mod promises;
mod world;

use std::time::Duration;

use local_volume::{held::Held, state::Volume};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

use self::{
    events::{Event, Rewind},
    world::{MACHINES, World},
};

const EVENTS: u64 = 2;
const SEEDS: u64 = 300;
const RANDOM_EVENTS: usize = 10;

fn bound(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

fn check(world: &World, result: Result<(), String>, history: impl std::fmt::Debug) {
    if let Err(broken) = result {
        let World { store, machines, expected, .. } = world;
        let held = |machine: usize| {
            let root = &machines[machine].root;
            let line = |held: &Held| {
                format!("{held} {:?} {:?} {:?} {:?}\n", root.data_of(held), held.spot(), held.generation, held.seal)
            };
            root.held(world::NAMES[machine]).iter().map(line).collect::<String>()
        };
        let held: String = MACHINES.map(held).collect();
        let Volume { home, generations, transfer, .. } = &store.volume;
        panic!(
            "{broken}\nhistory: {history:?}\ntarget: {}\n{home:?} {generations:?} {transfer:?}\n{held}{expected:?}\npod: {:?}, running: {:?}",
            world.has_target, store.pod, world.running
        );
    }
}

/// Returns the number of histories.
fn explore(world: &World, history: &mut Vec<Event>, depth: u64) -> u64 {
    check(world, world.check_at_rest(), &history);
    check(world, world.clone().check_way_out(), (&history, "and then all is repaired"));
    let mut count = 1;
    for event in world.events().into_iter().filter(|_| depth > 0) {
        let mut next = world.clone();
        if next.take(event).is_some() {
            next.settle();
            history.push(event);
            count += explore(&next, history, depth - 1);
            history.pop();
        }
    }
    count
}

#[test]
fn no_order_of_events_loses_a_write_or_gives_older_data_unasked() {
    let events = bound("RUDDER_TEST_CLAIMS", EVENTS);
    let count: u64 = std::thread::scope(|scope| {
        let start = |has_target| scope.spawn(move || explore(&World::new(has_target), &mut Vec::new(), events));
        [true, false].map(start).map(|thread| thread.join().unwrap()).iter().sum()
    });
    println!("{count} histories with up to {events} events");
}

#[test]
fn no_interruption_loses_a_write_or_gives_older_data_unasked() {
    for seed in bound("RUDDER_TEST_FIRST_SEED", 0)..bound("RUDDER_TEST_SEEDS", SEEDS) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = World::new(seed % 4 > 0);
        let mut history = Vec::new();
        for _ in 0..RANDOM_EVENTS {
            let mut events = world.events();
            // The moments would otherwise crowd out all else.
            let rewinds = random.random_bool(0.2);
            events.retain(|event| matches!(event, Event::Rewind { .. }) == rewinds);
            events.shuffle(&mut random);
            let Some(event) = events.into_iter().find(|event| world.clone().take(*event).is_some()) else { continue };
            world.take(event);
            let steps = random.random_range(0..80);
            history.push((event, steps));
            for _ in 0..steps {
                step(&mut world, &mut random);
                check(&world, world.check(), (seed, &history));
            }
            if steps >= 50 {
                world.machines.iter_mut().for_each(|machine| machine.root.fuse = None);
                world.settle();
                check(&world, world.check_at_rest(), (seed, &history));
            }
        }
        check(&world, world.clone().check_way_out(), (seed, &history, "and then all is repaired"));
    }
}

fn step(world: &mut World, random: &mut StdRng) {
    let machine = random.random_range(MACHINES);
    match random.random_range(0..100) {
        0..25 => world.poll(machine),
        25..50 => world.work(machine, random.random_bool(0.9)),
        50..62 => world.ask(),
        62..85 => drop(world.control(Duration::ZERO)),
        85..95 => world.run_pod(),
        95..99 => world.tidy(),
        _ => world.machines[machine].root.fuse = Some(random.random_range(1..4)),
    }
    world.watch();
}

/// The faults of release 0.4. The pod must not only be safe, but run on with all that it had.
#[test]
fn a_rollback_keeps_the_data_of_a_claim_that_was_moved_or_restored() {
    let rewind = |by| Event::Rewind { moment: 0, by };
    let restore = Event::RestoreVolume { machine: 0, takes_oldest: false };
    for (has_target, history, last) in [
        (false, vec![Event::Move(1)], Rewind::To),
        (true, vec![Event::Move(1)], Rewind::From),
        (true, vec![rewind(Rewind::From), restore], Rewind::From),
        (true, vec![Event::Move(1), Event::TrashExpires], Rewind::MemberRecover),
        (true, vec![Event::LoseDisk(0), rewind(Rewind::To)], Rewind::To),
    ] {
        let mut world = World::new(has_target);
        let mut before = (0, 0);
        for event in history.iter().copied().chain([rewind(last)]) {
            before = (world.home(), world.expected.latest);
            world.take(event).unwrap_or_else(|| panic!("{event:?} is refused"));
            world.settle();
        }
        check(&world, world.check_at_rest(), &history);
        let after = world.running.map(|(pod, _)| (pod.0, world.expected.latest & before.1));
        assert_eq!(after, Some(before), "{history:?}");
    }
}
