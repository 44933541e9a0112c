//! A restore downloads its copy before it stops the pods.

use super::*;

/// Whether a restore evicts its pod, if the node answers each fetch with `outcome`, or never takes it up.
fn evicts(outcome: Option<Outcome>) -> bool {
    let (mut world, name) = (World::new(0), VOLUMES[0]);
    world.has_faults = false;
    world.schedule("a");
    world.change(name, |volume| {
        let mut transfer = Transfer::new("id".into(), Kind::Restore, volume.home.clone(), Some("snapshot".into()));
        transfer.fetch = Some(if outcome.is_some() { Fetch::Running } else { Fetch::Offered });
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
    assert!(!evicts(Some(Outcome::Failed { error: "the disk is full".into() })));
    assert!(evicts(Some(Outcome::Fetched { lost: None })));
}

#[test]
fn an_older_node_restores_without_a_fetch() {
    assert!(evicts(None));
}
