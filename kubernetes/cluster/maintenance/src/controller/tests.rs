//! Generated maintenances, with machines that fail, die and return at random.

use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::plan::{Facts, next};
use crate::{
    object::{Phase, Spec, Status, Step},
    package::{Format, Name},
    report::{Outcome, Report, Stage},
    request::{self, Machine, Role},
};

const UNDER_WAY: [Step; 3] = [Step::Upgrading, Step::Draining, Step::Rebooting];

fn cluster(random: &mut StdRng) -> (Spec, Facts) {
    let servers = random.random_range(1..=5);
    let machine = |number: usize| Machine {
        name: format!("m{number}"),
        role: if number < servers { Role::Server } else { Role::Worker },
        architecture: "amd64".into(),
        boot_id: "first".into(),
        is_ready: true,
        report: Some(Report { version: "0.5.0".into(), format: Some(Format::Deb), ..Report::default() }),
    };
    let machines = Vec::from_iter((0..servers + random.random_range(0..6)).map(machine));
    let spec = if random.random() {
        request::upgrade(&machines, &[&Name::parse("rudder_0.6.0-1_amd64.deb").unwrap()], 2, "m0")
    } else {
        request::reboot(&Vec::from_iter(&machines))
    };
    let facts = Facts {
        servers: machines[..servers].iter().map(|server| (server.name.clone(), true)).collect(),
        machines: machines.into_iter().map(|machine| (machine.name.clone(), machine)).collect(),
        ..Facts::default()
    };
    (spec.unwrap(), facts)
}

fn set_up(facts: &mut Facts, name: &str, is_up: bool) {
    facts.machines.get_mut(name).unwrap().is_ready = is_up;
    facts.servers.entry(name.into()).and_modify(|up| *up = is_up);
}

/// One machine does what its step asks for.
fn work(spec: &Spec, status: &Status, facts: &mut Facts, name: &str, fails: bool) {
    let machine = facts.machines.get_mut(name).unwrap();
    let stage = match status.step_of(name) {
        Some(Step::Preparing | Step::Upgrading | Step::Rebooting) if fails => Stage::Failed,
        Some(Step::Preparing) => Stage::Prepared,
        Some(Step::Upgrading) => Stage::Done,
        Some(Step::Draining) => return drop(facts.drains.insert(name.into(), None)),
        Some(Step::Rebooting) => return machine.boot_id = "second".into(),
        _ => return,
    };
    let outcome = &mut machine.report.as_mut().unwrap().outcome;
    if outcome.as_ref().is_none_or(|outcome| outcome.stage == Stage::Prepared) {
        *outcome = Some(Outcome { id: spec.id.clone(), stage, message: String::new() });
    }
}

fn check(spec: &Spec, before: &Status, after: &Status, facts: &Facts) {
    let is_under_way = |name: &str| after.step_of(name).is_some_and(|step| UNDER_WAY.contains(&step));
    let busy = spec.batches.iter().filter(|batch| batch.iter().any(|target| is_under_way(&target.name)));
    assert!(busy.count() <= 1, "two batches are under way");
    for (index, machine) in after.machines.iter().enumerate() {
        let name = &machine.name;
        if !is_under_way(name) || before.step_of(name) == Some(machine.step) {
            continue;
        }
        assert!(!after.machines.iter().any(|other| matches!(other.step, Step::Failed | Step::Preparing)));
        let batch = spec.batches.iter().find(|batch| batch.iter().any(|target| target.name == *name)).unwrap();
        let mut earlier = after.machines[..index].iter().filter(|it| batch.iter().all(|target| target.name != it.name));
        assert!(earlier.all(|earlier| earlier.step == Step::Done), "{name} goes out of order");
        let left = facts.servers.iter().filter(|(other, is_up)| **is_up && *other != name).count();
        let needed = (facts.servers.len() / 2 + 1).min(facts.servers.len() - 1);
        assert!(!facts.servers.contains_key(name) || left >= needed, "{name} takes the majority");
        assert!(spec.upgrade.is_some() || !facts.needed.contains_key(name), "{name} takes a last copy");
        assert!(machine.step != Step::Rebooting || facts.drains.get(name) == Some(&None), "{name} is not drained");
    }
}

#[test]
fn machines_go_in_order_and_never_take_the_majority_or_a_last_copy() {
    let mut ends = Vec::new();
    for seed in 0..2000 {
        let mut random = StdRng::seed_from_u64(seed);
        let (spec, mut facts) = cluster(&mut random);
        let names = Vec::from_iter(facts.machines.keys().cloned());
        let mut status = Status::default();
        for round in 0..2000 {
            let name = names.choose(&mut random).unwrap();
            let is_calm = round > 300;
            match random.random_range(0..10) {
                0 => set_up(&mut facts, name, is_calm),
                1 if !is_calm => drop(facts.needed.insert(name.clone(), "a claim needs it".into())),
                1..4 => {
                    set_up(&mut facts, name, true);
                    facts.needed.remove(name);
                }
                _ => work(&spec, &status, &mut facts, name, random.random_ratio(1, 40)),
            }
            let after = next(&spec, &status, &facts);
            check(&spec, &status, &after, &facts);
            status = after;
            if status.phase != Phase::Running {
                break;
            }
        }
        let has_failure = status.machines.iter().any(|machine| machine.step == Step::Failed);
        assert_eq!(status.phase, if has_failure { Phase::Failed } else { Phase::Succeeded }, "seed {seed}");
        ends.push(status.phase);
    }
    assert!(ends.contains(&Phase::Failed) && ends.contains(&Phase::Succeeded));
}

#[test]
fn a_closing_window_ends_a_drain_but_waits_for_a_reboot() {
    let machine = Machine { name: "m".into(), is_ready: true, report: Some(Report::default()), ..Machine::default() };
    let spec = Spec { deadline: Some(10), ..request::reboot(&[&machine]).unwrap() };
    let mut facts = Facts { machines: [("m".into(), machine)].into(), ..Facts::default() };
    let draining = next(&spec, &Status::default(), &facts);
    facts.drains.insert("m".into(), None);
    let rebooting = next(&spec, &draining, &facts);
    assert_eq!([&draining, &rebooting].map(|status| status.machines[0].step), [Step::Draining, Step::Rebooting]);
    facts.now = 10;
    assert_eq!(next(&spec, &draining, &facts).phase, Phase::Cancelled);
    assert_eq!(next(&spec, &rebooting, &facts).phase, Phase::Running);
    // The store is rolled back to before the reboot.
    facts.machines.get_mut("m").unwrap().boot_id = "second".into();
    assert_eq!(next(&spec, &Status::default(), &facts).phase, Phase::Succeeded);
}
