//! A replicated volume through power cuts, partitions, failing disks, late requests, wrong failovers, rebuilds and
//! rollbacks. The store's decisions and the nodes' steps are the product's, and DRBD is a model.
//! `RUDDER_TEST_SEEDS=COUNT` runs more histories.
//!
//! - A copy that acknowledges a write has all that were acknowledged before. So none is lost, and no two copies diverge.
//! - A copy that the store calls current has them too, unless its own metadata keeps it from being promoted.
//! - When the faults have ended, the volume takes writes on two copies again, or says which person's choice it needs.

mod drbd;
mod world;

use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use self::world::{NAMES, World, index_of};

const SEEDS: u64 = 1500;
const STEPS: usize = 1500;
const RECOVERY_ROUNDS: usize = 60;

fn step(world: &mut World, random: &mut StdRng, has_rollbacks: bool) -> Result<(), String> {
    let node = random.random_range(0..NAMES.len());
    let choice = random.random::<u16>().into();
    match random.random_range(0..1000) {
        0..305 => world.work(node),
        305..315 => world.flush(node),
        315..318 => world.fail_disk(node),
        318..328 => world.repair_disk(node),
        328..330 => world.power_off_pair(node),
        330..580 => drop(world.deliver(choice)),
        580..730 => world.run_drbd(node, choice % NAMES.len())?,
        730..820 => drop(world.write(node)?),
        820..870 => world.refresh(node),
        870..885 => world.time_out(node),
        885..900 => world.confirm(),
        900..915 => world.nodes[node].has_pod = !world.nodes[node].is_off,
        915..922 => world.nodes[node].has_pod = false,
        // Safety must not depend on the servers being right about which nodes are ready.
        922..942 => world.store.fail_over(|name| name != NAMES[node]),
        942..950 => world.disconnect(node),
        950..954 => {
            world.disconnect(node);
            world.cut_off.insert(node);
        }
        954..966 => drop(world.cut_off.remove(&node)),
        966..970 => world.power_off(node),
        970..985 => world.nodes[node].is_off = false,
        985..989 => world.restart_rudder(node),
        989..992 => world.rebuild_on(node),
        992..998 => world.back_up(),
        _ if has_rollbacks => world.roll_back(choice),
        _ => {}
    }
    world.check_marks()
}

/// Returns false if the volume waits for a person.
fn recover(world: &mut World) -> Result<bool, String> {
    world.cut_off.clear();
    for round in 0..RECOVERY_ROUNDS {
        world.confirm();
        world.store.fail_over(|_| true);
        let home = index_of(&world.store.home.node);
        let other = world.store.replicas.beside(NAMES[home]);
        if other.is_none_or(|other| other.reports(|status| status.is_missing)) {
            world.rebuild_on((home + 1) % NAMES.len());
        }
        for node in 0..NAMES.len() {
            world.nodes[node].is_off = false;
            world.repair_disk(node);
            world.nodes[node].has_pod = node == home && world.store.replicas.is_confirmed() && round > 5;
            world.time_out(node);
            world.refresh(node);
            (0..4).for_each(|_| world.work_and_deliver(node));
            (0..NAMES.len()).try_for_each(|other| world.run_drbd(node, other))?;
        }
        world.check_marks()?;
        // The servers delete a pod whose device has no data.
        if round % 8 == 7 {
            world.nodes[home].has_pod = false;
            (0..4).for_each(|_| world.work_and_deliver(home));
        }
        if world.write(home)? && world.store.replicas.current_count() == 2 {
            return Ok(true);
        }
    }
    let needs_choice =
        world.store.generations.problem.as_ref().is_some_and(|problem| problem.contains("rudder volume choose"));
    if needs_choice { Ok(false) } else { Err("the volume has not recovered".into()) }
}

/// Returns whether the volume has recovered by itself, and how many writes were acknowledged.
fn run_history(seed: u64, has_rollbacks: bool, mut observe: impl FnMut(&World)) -> Result<(bool, usize), String> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut world = World::new();
    let outcome = (0..random.random_range(0..STEPS))
        .try_for_each(|_| step(&mut world, &mut random, has_rollbacks).map(|()| observe(&world)))
        .and_then(|()| recover(&mut world));
    observe(&world);
    Ok((outcome?, world.acknowledged.len()))
}

/// Returns how many histories there were, how many have recovered by themselves, and how many writes were acknowledged.
fn run_histories(has_rollbacks: bool) -> (u64, u64, usize) {
    let seeds = std::env::var("RUDDER_TEST_SEEDS").map_or(SEEDS, |text| text.parse().unwrap());
    let mut recovered = 0;
    let mut writes = 0;
    for seed in 0..seeds {
        let (has_recovered, count) = run_history(seed, has_rollbacks, |_| {}).unwrap_or_else(|broken| {
            let mut states = Vec::new();
            let _ = run_history(seed, has_rollbacks, |world| states.push(world.describe()));
            states.dedup();
            panic!("{}\nseed {seed}: {broken}", states.join("\n"))
        });
        recovered += u64::from(has_recovered);
        writes += count;
    }
    (seeds, recovered, writes)
}

#[test]
fn no_acknowledged_write_is_lost_and_the_volume_recovers_by_itself() {
    let (seeds, recovered, writes) = run_histories(false);
    assert_eq!(recovered, seeds);
    assert!(writes as u64 > 3 * seeds, "only {writes} writes");
}

#[test]
fn a_rollback_of_the_store_revives_no_outdated_copy() {
    let (seeds, recovered, _) = run_histories(true);
    assert!(recovered * 100 >= seeds * 95, "only {recovered} of {seeds} histories have needed no person");
}
