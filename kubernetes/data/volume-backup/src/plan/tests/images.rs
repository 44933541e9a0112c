//! The places of a replicated volume's copies, and the pods that a failover ends. `local-volume` has the model of fencing.

use local_volume::{
    held::Root,
    image::{Image, Room},
    replicas::{DiskState, Link, Status},
};

use super::*;
use crate::rooms::{Lack, Need};

const GIB: u64 = 1 << 30;

fn stored_image(name: &str) -> PersistentVolume {
    let mut volume = stored(name).to_json();
    volume["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"] = "rudder.io/replicated".into();
    volume["metadata"]["annotations"]["rudder.io/directory"] = "created".into();
    volume["spec"]["local"]["path"] = format!("/volumes/{name}/image").into();
    volume["metadata"]["annotations"]["rudder.io/provisioned-path"] = volume["spec"]["local"]["path"].clone();
    volume["spec"]["capacity"] = json!({"storage": "1Gi"});
    PersistentVolume::from_json(&volume).unwrap()
}

fn report(cluster: &mut Cluster, node: &str, room: Room) {
    let root = Root { path: "/volumes".into(), room: Some(room), ..Root::default() };
    cluster.rooms.reports.insert(node.into(), Ok([root].into()));
}

/// Each node has room for so many GiB, and one is down.
fn cluster_with(gibibytes: [u64; 3], down: &str) -> Cluster {
    let mut cluster = Cluster::new(&[], NODES.map(|name| node(name, name != down)).into());
    for (name, size) in NODES.into_iter().zip(gibibytes) {
        report(&mut cluster, name, Room { bytes: size * GIB, ..Room::default() });
    }
    cluster
}

/// Its copies on `a` and `b` have lost each other.
fn parted() -> Volume {
    let mut volume = Volume::read(&stored_image(VOLUMES[0])).unwrap();
    volume.start_replicas("", false);
    volume.replace_copy(Some(&place("b")));
    volume.replicas.port = 21000;
    for copy in &mut volume.replicas.copies {
        copy.is_current = true;
        copy.status = Some(Status { disk: DiskState::UpToDate, link: Link::Connecting, ..Status::default() });
    }
    volume
}

fn decide(volume: &Volume, cluster: &Cluster, now: i64) -> Plan {
    plan(volume, cluster, &Facts::default(), None, Clock { now, waited: Duration::ZERO }, Id::from(1))
}

#[test]
fn a_second_copy_goes_where_there_is_room_that_is_not_promised() {
    let image = Image { bytes: 2 * GIB, is_replicated: true, ..Image::default() };
    let need = Need { root: "/volumes", image: &image, class: None, claim: ("shop", "new") };
    let second = |cluster: &Cluster, first| cluster.choose_node(&need, Some(first), None).map(|place| place.node);
    let mut cluster = cluster_with([2, 3, 9], "");
    assert_eq!(second(&cluster, "a"), Ok("c".into()));

    let lacks = Some("install drbd-utils".into());
    report(&mut cluster, "c", Room { bytes: 9 * GIB, replication_lacks: lacks, ..Room::default() });
    assert_eq!(second(&cluster, "b"), Ok("a".into()));

    cluster.rooms.promise(&stored_image("pvc-0"));
    let refusal = "node a: /volumes has room for 1024 of 2048 MiB; node c: install drbd-utils";
    assert_eq!(second(&cluster, "b"), Err(Lack::Known(refusal.into())));

    // An image that is allocated is no longer a part of the free space.
    report(&mut cluster, "a", Room { bytes: 2 * GIB, allocated: [("pvc-0".into(), GIB)].into(), ..Room::default() });
    assert_eq!(second(&cluster, "b"), Ok("a".into()));

    cluster.rooms.reports.remove("c");
    assert_eq!(second(&cluster, "b"), Err(Lack::Unknown));
}

#[test]
fn a_node_that_the_class_excludes_is_neither_awaited_nor_asked_for_room() {
    let term = json!({"matchLabelExpressions": [{"key": "disks", "values": ["fast"]}]});
    let class = api_types::storage::StorageClass::from_json(&json!({"allowedTopologies": [term]})).unwrap();
    let image = Image { bytes: 2 * GIB, is_replicated: true, ..Image::default() };
    let need = Need { root: "/volumes", image: &image, class: Some(&class), claim: ("shop", "new") };
    let mut cluster = cluster_with([9, 1, 9], "");
    cluster.rooms.reports.remove("c");
    let refusal = ["b", "c"].map(|node| format!("node {node}: the class's allowedTopologies exclude it")).join("; ");
    assert_eq!(cluster.choose_node(&need, Some("a"), None).map(|place| place.node), Err(Lack::Known(refusal)));
}

#[test]
fn a_lost_homes_pod_is_deleted_only_after_the_other_copy_has_taken_over() {
    let mut cluster = cluster_with([9; 3], "a");
    cluster.pods = vec![pod("writer", "a")];
    let first = decide(&parted(), &cluster, 0);
    assert!(first.next.home.node == "b" && first.delete.is_empty());
    assert_eq!(decide(&first.next, &cluster, 0).delete, cluster.pods);

    let mut alone = parted();
    alone.replicas.copies[1].is_current = false;
    let waiting = decide(&alone, &cluster, 0);
    assert!(waiting.next.home.node == "a" && waiting.delete.is_empty());
}

#[test]
fn a_restarted_home_neither_replaces_the_other_copy_nor_waits_without_advice() {
    let mut cluster = cluster_with([9; 3], "b");
    cluster.nodes.remove("b");
    let mut volume = parted();
    volume.replicas.copies[0].is_unverified = true;
    assert_eq!(decide(&volume, &cluster, 1000).next.replicas.copies, volume.replicas.copies);
    assert!(volume.obstacle(|node| node == "a").is_some_and(|advice| advice.ends_with("--node a`")));
    assert_eq!(volume.obstacle(|_| true), None);
    // The other copy has not been restarted, and takes over.
    assert_eq!(volume.obstacle(|node| node == "b"), None);
}

#[test]
fn a_copy_is_rebuilt_when_it_has_stayed_away_or_its_node_is_deleted() {
    let nodes = |volume: &Volume| Vec::from_iter(volume.replicas.copies.iter().map(|copy| copy.node().to_owned()));
    let mut cluster = cluster_with([9; 3], "b");
    let mut volume = parted();
    volume.replicas.copies[1].is_current = false;
    let volume = decide(&volume, &cluster, 1000).next;
    assert_eq!(nodes(&decide(&volume, &cluster, 1599).next), ["a", "b"]);
    assert_eq!(nodes(&decide(&volume, &cluster, 1600).next), ["a", "c"]);

    // An outdated copy is better than none.
    let stuck = decide(&volume, &cluster_with([9, 9, 0], "b"), 1600).next;
    assert!(nodes(&stuck) == ["a", "b"] && stuck.replicas.obstacle.is_some_and(|text| text.contains("node c")));

    cluster.nodes.remove("b");
    assert_eq!(nodes(&decide(&volume, &cluster, 1001).next), ["a", "c"]);
}
