//! A restore downloads its copy before it stops the pods.

use super::*;

/// Whether a restore evicts its pod, if the node answers each fetch with `outcome`, or never takes it up.
fn evicts(outcome: Option<Outcome>, allows_incomplete: bool) -> bool {
    let (mut world, name) = (World::new(0), VOLUMES[0]);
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
    assert!(!evicts(Some(Outcome::Failed { error: "the disk is full".into() }), false));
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
