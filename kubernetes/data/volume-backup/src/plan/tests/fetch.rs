//! A restore downloads its copy before it stops the pods.

use super::*;

/// Whether a restore evicts its pod, if the node answers each fetch with `outcome`, or never takes it up.
fn evicts(outcome: Option<Outcome>, allows_incomplete: bool) -> bool {
    let mut world = World::new(0);
    let name = VOLUMES[0];
    world.has_faults = false;
    world.schedule("a");
    world.change(name, |volume| {
        let mut transfer = Transfer::new("id".into(), Kind::Restore, volume.home.clone(), Some("snapshot".into()));
        transfer.fetch = Some(if outcome.is_some() { Fetch::Running } else { Fetch::Offered });
        transfer.allows_incomplete = allows_incomplete;
        volume.begin(transfer);
    });
    for _ in 0..2 * ATTEMPTS {
        world.control(name);
        if let Some((due, outcome)) = world.cluster.volumes[name].due("a", 0).zip(outcome.as_ref()) {
            world.report("a", name, &due.request, outcome);
        }
    }
    !world.evicted.is_empty()
}

#[test]
fn a_restore_whose_download_fails_stops_no_pod() {
    assert!(!evicts(Some(Outcome::Failed { error: "the disk is full".into(), kind: None }), false));
    assert!(evicts(Some(Outcome::Fetched { lost: None }), false));
}

#[test]
fn a_damaged_copy_is_restored_only_if_that_is_allowed() {
    for is_allowed in [false, true] {
        assert_eq!(evicts(Some(Outcome::Fetched { lost: Some("table".into()) }), is_allowed), is_allowed);
    }
}

#[test]
fn an_older_node_restores_without_a_fetch() {
    assert!(evicts(None, false));
}

/// Begins a restore of both volumes, in the form that their annotations have.
fn restore_together(fetch: &str) -> World {
    let mut world = World::new(0);
    world.has_faults = false;
    world.schedule("a");
    for (name, other) in VOLUMES.into_iter().zip(VOLUMES.into_iter().rev()) {
        world.change(name, |volume| {
            let transfer = Transfer::new(name.into(), Kind::Restore, volume.home.clone(), Some("snapshot".into()));
            let mut stored = json!(transfer);
            stored["fetch"] = json!(fetch);
            stored["together"] = json!([other]);
            volume.begin(serde_json::from_value(stored).unwrap());
        });
    }
    world
}

/// Runs the controller, while the node answers the tasks of one volume.
fn answer(world: &mut World, name: &'static str, outcome: &Outcome) {
    for _ in 0..2 * ATTEMPTS {
        VOLUMES.into_iter().for_each(|name| world.control(name));
        if let Some(due) = world.cluster.volumes[name].due("a", 0) {
            world.report("a", name, &due.request, outcome);
        }
    }
}

#[test]
fn a_restore_of_several_claims_stops_the_pod_only_after_all_downloads() {
    for (second, goes_on) in [
        (Outcome::Fetched { lost: None }, true),
        (Outcome::Fetched { lost: Some("table".into()) }, false),
        (Outcome::Failed { error: "the disk is full".into(), kind: None }, false),
    ] {
        let mut world = restore_together("running");
        answer(&mut world, VOLUMES[0], &Outcome::Fetched { lost: None });
        assert!(world.evicted.is_empty());
        answer(&mut world, VOLUMES[1], &second);
        assert_eq!(world.evicted.len(), usize::from(goes_on));
        assert!(world.cluster.volumes.values().all(|volume| volume.transfer.is_some() == goes_on));
    }
}

#[test]
fn claims_on_an_older_node_do_not_wait_for_each_other() {
    let mut world = restore_together("offered");
    VOLUMES.repeat(2).into_iter().for_each(|name| world.control(name));
    assert!(!world.evicted.is_empty());
}

#[test]
fn a_command_that_is_interrupted_between_the_claims_restores_none() {
    let mut world = restore_together("running");
    world.change(VOLUMES[1], |volume| volume.transfer = None);
    answer(&mut world, VOLUMES[0], &Outcome::Fetched { lost: None });
    assert!(world.evicted.is_empty());
    assert!(world.cluster.volumes[VOLUMES[0]].failure.as_ref().unwrap().contains("has not begun"));
}

#[test]
fn a_claim_does_not_finish_before_the_other_has_seen_its_restore() {
    let mut world = restore_together("offered");
    (0..3).for_each(|_| world.control(VOLUMES[0]));
    assert!(world.evicted.is_empty());
}
