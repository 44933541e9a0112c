//! What it takes for a volume to be "ok".

use super::*;
use crate::health::{Concern, check};

#[test]
fn a_volume_is_ok_only_with_a_ready_node() {
    let mut cluster = cluster();
    let volume = copied(VOLUMES[0]);
    assert!(check(&volume, &cluster, Some(HOUR), 0).is_ok());
    cluster.nodes.insert("a".into(), node("a", false));
    assert_eq!(check(&volume, &cluster, Some(HOUR), 0), Err(Concern::Node(Refusal::NotReady("a".into()))));
    cluster.nodes.remove("a");
    assert_eq!(check(&volume, &cluster, Some(HOUR), 0), Err(Concern::Node(Refusal::NoNode("a".into()))));
}

#[test]
fn a_volume_is_ok_only_with_a_recent_copy() {
    let cluster = cluster();
    let mut volume = copied(VOLUMES[0]);
    for (interval, limit) in [(None, 7800), (Some(HOUR), 7800), (Some(24 * HOUR), 173_400)] {
        assert!(check(&volume, &cluster, interval, limit).is_ok());
        assert_eq!(check(&volume, &cluster, interval, limit + 1), Err(Concern::Old(limit + 1)));
    }
    volume.backups.last = None;
    assert_eq!(check(&volume, &cluster, None, 0), Err(Concern::NoCopy));
}

#[test]
fn a_volume_is_not_ok_once_its_copies_have_failed_a_check() {
    let cluster = cluster();
    let mut volume = copied(VOLUMES[0]);
    volume.backups.read_back.request(None);
    assert_eq!(check(&volume, &cluster, None, 0), Err(Concern::Unverified));
    volume.backups.read_back.request(Some("a pack is lost"));
    volume.backups.read_back.request(None);
    assert_eq!(check(&volume, &cluster, None, 0), Err(Concern::Damaged("a pack is lost")));
}
