//! The volumes of the replicas of one workload.

use super::*;

/// Two pods of one controller that must not share a node, each with a volume: the first on `a`, the second on `b`.
fn replicas() -> Cluster {
    let mut cluster = cluster();
    for (name, node) in VOLUMES.into_iter().zip(NODES) {
        let mut replica = pod(name, node).to_json();
        let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "db"}}});
        replica["metadata"]["labels"] = json!({"app": "db"});
        replica["spec"]["affinity"] =
            json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
        replica["spec"]["volumes"] = json!([{"name": name, "persistentVolumeClaim": {"claimName": name}}]);
        cluster.pods.push(Arc::new(Pod::from_json(&replica).unwrap()));
        cluster.volumes.get_mut(name).unwrap().home = Place { node: node.into(), hostname: node.into() };
    }
    cluster
}

#[test]
fn a_replica_waits_while_another_is_copied() {
    let is_requested = |now, change: fn(&mut Cluster)| {
        let mut cluster = replicas();
        cluster.volumes.get_mut(VOLUMES[0]).unwrap().request_backup("first".into(), true, 0);
        change(&mut cluster);
        next(&cluster.volumes[VOLUMES[1]], &cluster, Some(HOUR), now).backups.request.is_some()
    };
    assert_eq!([3599, 3600].map(|now| is_requested(now, |_| {})), [false, true]);
    assert!(is_requested(1, |cluster| cluster.volumes.get_mut(VOLUMES[0]).unwrap().backups.request = None));
    assert!(is_requested(1, |cluster| drop(cluster.nodes.insert("a".into(), node("a", false)))));
    assert!(is_requested(1, |cluster| Arc::make_mut(&mut cluster.pods[0]).metadata.owner_references.clear()));
}

#[test]
fn simultaneous_commands_copy_one_replica_at_a_time() {
    let control = |cluster: &mut Cluster| {
        for name in VOLUMES {
            let next = next(&cluster.volumes[name], cluster, None, 10_000);
            cluster.volumes.insert(name.into(), next);
        }
    };
    let due = |cluster: &Cluster| [0, 1].map(|index| cluster.volumes[VOLUMES[index]].due(NODES[index], 0));
    for moves in [[false, false], [false, true], [true, false], [true, true]] {
        let mut cluster = replicas();
        for (volume, is_move) in cluster.volumes.values_mut().zip(moves) {
            let token = volume.name.clone();
            if is_move {
                volume.begin(Transfer::new(volume, Id::random(), Source::Home, place("c")));
                volume.backups.is_queued = true;
            } else {
                sets::request(volume, &[], token, false, 0);
            }
        }
        assert_eq!(due(&cluster), [None, None]);
        control(&mut cluster);
        let [Some(first), None] = due(&cluster) else { panic!("{moves:?}: {:?}", due(&cluster)) };
        let outcome = Outcome::Uploaded { error: "the hook failed".into(), has_stalled: false };
        assert!(cluster.volumes.get_mut(VOLUMES[0]).unwrap().report("a", &first.request, &outcome, 10_000));
        control(&mut cluster);
        assert!(matches!(due(&cluster), [None, Some(_)]), "{moves:?}");
    }
}

#[test]
fn a_recovery_waits_for_a_node_without_another_replica() {
    let mut cluster = replicas();
    cluster.nodes.remove("a");
    let volume = recovery::rewound(&cluster, VOLUMES[0], Grace::UntilDeleted);
    for (answering, expected) in [(&["b"][..], "a"), (&["b", "c"], "c")] {
        assert_eq!(destination(&recovery::decide(&volume, &cluster, answering, HOUR)), expected);
    }
}
