//! When a volume whose state has come back from the past gets its backup.

use super::*;

/// The volume as `rudder restore` leaves it, with its node `a` in the restored state.
pub fn rewound(cluster: &Cluster, name: &str, grace: Grace) -> Volume {
    let mut volume = cluster.volumes[name].clone();
    volume.rewind(Check { id: "1".into(), fallback: Some(backup(name)), grace, nodes: ["a".into()].into() });
    volume
}

/// The `answering` nodes have nothing of the volume.
pub fn decide(volume: &Volume, cluster: &Cluster, answering: &[&str], waited: Duration) -> Volume {
    let answers = answering.iter().map(|node| ((*node).to_owned(), Ok(Vec::new()))).collect();
    let facts = Facts { answers, in_target: Some(Vec::new()) };
    plan(volume, cluster, &facts, None, Clock { now: 0, waited }, Id::random()).next
}

fn with_a_down() -> Cluster {
    let mut cluster = cluster();
    cluster.nodes.insert("a".into(), node("a", false));
    cluster.pods.push(pod("web", "a"));
    cluster
}

#[test]
fn the_volumes_of_a_lost_node_go_to_one_other_node_after_the_grace_period() {
    let mut cluster = with_a_down();
    for name in VOLUMES {
        cluster.volumes.insert(name.into(), rewound(&cluster, name, Grace::Seconds(120)));
    }
    let after = |cluster: &Cluster, name: &str, seconds| {
        decide(&cluster.volumes[name], cluster, &["b", "c"], Duration::from_secs(seconds))
    };
    assert_eq!(destination(&after(&cluster, VOLUMES[0], 119)), "a");
    for name in VOLUMES {
        cluster.volumes.insert(name.into(), after(&cluster, name, 120));
        assert_eq!(destination(&cluster.volumes[name]), "b");
    }
}

#[test]
fn without_a_grace_period_a_volume_leaves_its_node_only_when_that_is_deleted() {
    let mut cluster = with_a_down();
    cluster.pods.clear();
    let target = |cluster: &Cluster, grace| {
        destination(&decide(&rewound(cluster, VOLUMES[0], grace), cluster, &["b"], 1000 * HOUR)).to_owned()
    };
    assert_eq!([Grace::UntilDeleted, Grace::Forever].map(|grace| target(&cluster, grace)), ["a", "a"]);
    cluster.nodes.remove("a");
    assert_eq!([Grace::UntilDeleted, Grace::Forever].map(|grace| target(&cluster, grace)), ["b", "a"]);

    let mut joined_later = rewound(&cluster, VOLUMES[0], Grace::UntilDeleted);
    joined_later.generations.check.as_mut().unwrap().nodes.clear();
    let waiting = decide(&joined_later, &cluster, &["b"], HOUR);
    assert!(waiting.transfer.is_none() && waiting.hold().unwrap().contains("join it again"), "{waiting:?}");
}

#[test]
fn no_backup_is_used_before_the_ready_nodes_have_had_time_to_answer() {
    let cluster = cluster();
    let volume = rewound(&cluster, VOLUMES[0], Grace::UntilDeleted);
    let begins = |answering: &[&str], seconds| {
        decide(&volume, &cluster, answering, Duration::from_secs(seconds)).transfer.is_some()
    };
    assert_eq!(
        [begins(&["a"], 19), begins(&["a"], 20), begins(&NODES, 0), begins(&["b", "c"], 999)],
        [false, true, true, false]
    );
}

#[test]
fn a_recovery_that_keeps_failing_backs_off_and_is_not_given_up() {
    let cluster = cluster();
    let begun = decide(&rewound(&cluster, VOLUMES[0], Grace::UntilDeleted), &cluster, &NODES, HOUR);
    for (failures, delay) in [(4, 10), (5, 60), (6, 120), (999, 3600)] {
        let mut volume = begun.clone();
        let transfer = volume.transfer.as_mut().unwrap();
        transfer.failures = failures;
        transfer.error = Some("the disk is full".into());
        let is_due = |seconds| decide(&volume, &cluster, &NODES, Duration::from_secs(seconds)).due("a", 0).is_some();
        assert_eq!([delay - 1, delay].map(is_due), [false, true], "after {failures} failures");
    }
}

#[test]
fn no_backup_takes_the_place_of_an_unmounted_disk() {
    let cluster = cluster();
    let volume = rewound(&cluster, VOLUMES[0], Grace::UntilDeleted);
    let is_restored = |is_unmounted| {
        let held = local_volume::held::Held { is_unmounted, ..volume.pointer().to.into() };
        let on = |node: &str| Ok(Vec::from_iter((node == "a").then(|| held.clone())));
        let facts =
            Facts { answers: NODES.map(|node| (node.to_owned(), on(node))).into(), in_target: Some(Vec::new()) };
        plan(&volume, &cluster, &facts, None, Clock { now: 0, waited: HOUR }, Id::random()).next.transfer.is_some()
    };
    assert_eq!([false, true].map(is_restored), [true, false]);
}

#[test]
fn a_node_of_release_0_4_is_not_held_up() {
    let cluster = cluster();
    let answers = NODES.map(|node| (node.to_owned(), Err(crate::survey::Silence::OldNode))).into();
    let facts = Facts { answers, in_target: Some(Vec::new()) };
    let volume = rewound(&cluster, VOLUMES[0], Grace::UntilDeleted);
    let next = plan(&volume, &cluster, &facts, None, Clock { now: 0, waited: Duration::ZERO }, Id::random()).next;
    assert_eq!((next.hold(), next.transfer), (None, None));
}

#[test]
fn a_recovery_of_release_0_4_goes_on_and_its_move_is_abandoned() {
    let read = |kind: serde_json::Value| {
        let mut stored = stored(VOLUMES[0]);
        let transfer = json!({
            "id": "1", "kind": kind, "to": {"node": "b", "hostname": "b"}, "phase": "restoring", "snapshot": "0".repeat(64),
            "failures": 0, "isCancelled": false, "leavesDeletedNode": true,
        });
        stored.metadata.annotations.extend([
            ("rudder.io/transfer", transfer.to_string().as_str()),
            ("rudder.io/backups", r#"{"repository":"r"}"#),
            ("rudder.io/leftovers", r#"[{"node":"c","request":"1-discard"}]"#),
            ("rudder.io/hold", "it is being moved"),
        ]);
        stored.metadata.finalizers.push("rudder.io/transfer-cleanup".into());
        let volume = Volume::read(&stored).unwrap();
        volume.write(&mut stored);
        assert_eq!(Volume::read(&stored).unwrap(), volume);
        assert!(stored.metadata.finalizers.is_empty() && volume.home.node == "a" && volume.transfer.is_none());
        volume
    };
    let moving = read(json!({"move": {"with": []}}));
    assert!(moving.hold().is_none() && moving.failure.unwrap().contains("repeat the command"));
    let check = read(json!({"recovery": {"revision": 7, "graceSeconds": null}})).generations.check.unwrap();
    assert_eq!((check.fallback, check.grace), (Some(backup(VOLUMES[0])), Grace::UntilDeleted));
}
