//! What it takes for a volume to be "ok".

use super::*;
use crate::health::{Concern, check};

/// The first volume after its first copy, which was reported at the time 0.
fn copied() -> (World, Volume) {
    let mut world = World::new(0);
    world.settle();
    let volume = world.cluster.volumes[VOLUMES[0]].clone();
    (world, volume)
}

#[test]
fn a_volume_is_ok_only_with_a_ready_node() {
    let (mut world, volume) = copied();
    assert!(check(&volume, &world.cluster, Some(HOUR), 0).is_ok());
    world.set_power("a", false);
    assert_eq!(check(&volume, &world.cluster, Some(HOUR), 0), Err(Concern::Node(Refusal::NotReady("a".into()))));
    world.delete_node("a");
    assert_eq!(check(&volume, &world.cluster, Some(HOUR), 0), Err(Concern::Node(Refusal::NoNode("a".into()))));
}

#[test]
fn a_volume_is_ok_only_with_a_recent_copy() {
    let (world, mut volume) = copied();
    for (interval, limit) in [(None, 7800), (Some(HOUR), 7800), (Some(24 * HOUR), 173_400)] {
        assert!(check(&volume, &world.cluster, interval, limit).is_ok());
        assert_eq!(check(&volume, &world.cluster, interval, limit + 1), Err(Concern::Old(limit + 1)));
    }
    volume.backups.last = None;
    assert_eq!(check(&volume, &world.cluster, None, 0), Err(Concern::NoCopy));
}

#[test]
fn a_volume_is_not_ok_once_its_copies_have_failed_a_check() {
    let (world, mut volume) = copied();
    volume.backups.read_back.request(None);
    assert_eq!(check(&volume, &world.cluster, None, 0), Err(Concern::Unverified));
    volume.backups.read_back.request(Some("a pack is lost"));
    volume.backups.read_back.request(None);
    assert_eq!(check(&volume, &world.cluster, None, 0), Err(Concern::Damaged("a pack is lost")));
}
