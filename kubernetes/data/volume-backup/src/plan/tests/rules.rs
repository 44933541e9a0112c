//! Single rules of recoveries, moves and the schedule.

use super::*;

#[test]
fn the_volumes_of_a_lost_node_go_to_one_other_node_after_the_grace_period() {
    let mut world = World::new(0);
    world.settle();
    world.lose_all();
    world.set_power("b", true);
    world.set_power("c", true);
    let target = |world: &World, waited| {
        let clock = Clock { now: 0, waited };
        let next = plan(&world.cluster.volumes[VOLUMES[0]], &world.cluster, None, clock, String::new).next;
        destination(&next).to_owned()
    };
    assert_eq!([119, 120].map(|seconds| target(&world, Duration::from_secs(seconds))), ["a", "b"]);
    for _ in 0..10 {
        for name in VOLUMES {
            world.control(name);
            for node in ["b", "c"] {
                world.poll(node, name);
                world.work(node, name);
            }
        }
    }
    world.schedule("b");
    world.run_pods("b");
    assert_eq!(world.running.values().collect::<Vec<_>>(), [&"b"]);
}

#[test]
fn a_directory_on_another_node_is_neither_used_nor_lost() {
    let begins: [fn(&mut World); 3] = [
        |world| world.start_move("b"),
        |world| VOLUMES.into_iter().for_each(|name| world.start_restore(name, "b")),
        |world| {
            world.lose_all();
            world.set_power("b", true);
            (0..10).for_each(|_| VOLUMES.into_iter().for_each(|name| world.control(name)));
        },
    ];
    for begin in begins {
        let mut world = World::new(0);
        world.settle();
        begin(&mut world);
        world.machine("b").directories = VOLUMES.map(|name| (name, FOREIGN)).into();
        world.settle();
        assert_eq!(world.running.values().next(), Some(&"b"));
        assert_eq!(world.machines["b"].set_aside, [FOREIGN; 2]);
    }
}

#[test]
fn a_record_with_the_stale_nodes_of_an_earlier_release_opens() {
    let mut stored = stored(VOLUMES[0]);
    let record = r#"{"repository":"r","isScheduled":true,"requestedAt":5,"staleNodes":["b"]}"#;
    stored.metadata.annotations.insert("rudder.io/backups", record);
    assert_eq!(Volume::read(&stored).unwrap().backups.repository.as_deref(), Some("r"));
}

#[test]
fn without_a_grace_period_a_volume_leaves_its_node_only_when_that_is_deleted() {
    let mut world = World::new(0);
    world.settle();
    world.lose_all();
    world.set_power("b", true);
    let target = |world: &World, leaves_deleted_node| {
        let mut volume = world.cluster.volumes[VOLUMES[0]].clone();
        let transfer = volume.transfer.as_mut().unwrap();
        let Kind::Recovery { grace_seconds, .. } = &mut transfer.kind else { panic!("{transfer:?}") };
        (*grace_seconds, transfer.leaves_deleted_node) = (None, leaves_deleted_node);
        let clock = Clock { now: 0, waited: 1000 * HOUR };
        destination(&plan(&volume, &world.cluster, None, clock, String::new).next).to_owned()
    };
    assert_eq!([true, false].map(|leaves| target(&world, leaves)), ["a", "a"]);
    world.delete_node("a");
    assert_eq!([true, false].map(|leaves| target(&world, leaves)), ["b", "a"]);
}

#[test]
fn a_claim_that_is_deleted_during_its_move_leaves_no_directory_on_the_target() {
    let mut world = World::new(0);
    world.settle();
    world.start_move("b");
    let name = VOLUMES[0];
    while !world.machines["b"].directories.contains_key(name) {
        assert!(world.number() < 10_000, "{:?}", world.cluster.volumes);
        world.run_pods("a");
        for (node, name) in ["a", "b"].into_iter().flat_map(|node| VOLUMES.map(|name| (node, name))) {
            world.control(name);
            world.poll(node, name);
            world.work(node, name);
        }
    }
    world.stored.get_mut(name).unwrap().status.phase = api_types::core::PersistentVolumePhase::Released;
    world.change(name, |volume| volume.is_bound = false);
    world.control(name);
    assert!(!world.stored[name].metadata.finalizers.is_empty());
    world.settle();
    assert_eq!(world.cluster.volumes[name].home.node, "a");
    assert!(!world.machines["b"].directories.contains_key(name) && world.stored[name].metadata.finalizers.is_empty());
}

#[test]
fn backups_follow_the_interval_and_resume_after_a_wrong_date() {
    let mut world = World::new(0);
    world.settle();
    let mut volume = world.cluster.volumes[VOLUMES[0]].clone();
    let is_due = |volume: &Volume, age| is_backup_due(volume, &world.cluster, HOUR, volume.backups.requested_at + age);
    assert_eq!([-86_400, -5, 3599, 3600].map(|age| is_due(&volume, age)), [true, false, false, true]);
    volume.backups.error = Some("the disk is full".into());
    assert_eq!([299, 300].map(|age| is_due(&volume, age)), [false, true]);
}

#[test]
fn an_exceeded_freeze_is_not_repeated_early_and_stops_no_move() {
    let mut world = World::new(0);
    world.settle();
    let name = VOLUMES[0];
    let outcome = Outcome::Uploaded { error: "too slow".into(), has_stalled: true };
    world.change(name, |volume| volume.request_backup("request".into(), true, 0));
    world.report("a", name, "request", &outcome);
    let failed = world.cluster.volumes[name].clone();
    assert_eq!(failed.backups.error.as_deref(), Some("node a: too slow"));
    assert_eq!([3599, 3600].map(|now| is_backup_due(&failed, &world.cluster, HOUR, now)), [false, true]);

    world.start_move("b");
    let first_copy = world.cluster.volumes[name].due("a", 0).unwrap();
    world.report("a", name, &first_copy.request, &outcome);
    let moving = &world.cluster.volumes[name];
    assert_eq!(
        (&moving.transfer.as_ref().unwrap().phase, &moving.backups.last),
        (&Phase::Copied, &failed.backups.last)
    );
    world.settle();
    assert_eq!(world.cluster.volumes[name].home.node, "b");
}

#[test]
fn a_restore_in_place_is_followed_by_one_copy() {
    let mut world = World::new(0);
    world.settle();
    let mut volume = world.cluster.volumes[VOLUMES[0]].clone();
    let now = volume.backups.requested_at + 1;
    let mut transfer = Transfer::new("id".into(), Kind::Restore, volume.home.clone(), Some("snapshot".into()));
    transfer.enter(Phase::Restoring);
    volume.begin(transfer);
    let request = volume.due("a", 0).unwrap().request;
    assert!(volume.report("a", &request, &Outcome::Restored, now));
    assert!(volume.transfer.is_none() && is_backup_due(&volume, &world.cluster, HOUR, now));
    volume.request_backup("request".into(), true, now);
    assert!(volume.report("a", "request", &Outcome::Failed { error: "the disk is full".into(), kind: None }, now));
    assert!(!is_backup_due(&volume, &world.cluster, HOUR, now));
}

#[test]
fn the_last_copy_has_its_own_moment_and_stays_the_newest_under_a_wrong_clock() {
    let older = "0".repeat(64);
    let last = "1".repeat(64);
    let copy = |snapshot: &str, seconds: i64| VolumeCopy {
        snapshot: snapshot.into(),
        repository: "r".into(),
        place: String::new(),
        time: schema::time::Time::from_unix_timestamp(seconds).unwrap(),
        bytes: 1,
        node: None,
        moment: None,
        may_be_inconsistent: false,
    };
    for (time, expected) in [(5, 1000), (1010, 1010), (9000, 1060)] {
        let mut volume = Volume::read(&stored(VOLUMES[0])).unwrap();
        volume.set_repository(Some("r".into()));
        volume.request_backup("request".into(), true, 1000);
        let outcome = Outcome::BackedUp {
            snapshot: last.clone(),
            time,
            bytes: 1,
            consistency: Consistency::Frozen,
            is_separate: false,
            doubt: None,
        };
        assert!(volume.report("a", "request", &outcome, 1060));
        assert_eq!(choice::recorded(&volume).unwrap().time, expected);

        let chosen = |all: &[VolumeCopy], at| choice::choose(all, choice::recorded(&volume), at).unwrap().snapshot;
        let all = [copy(&last, 5), copy(&older, 500)];
        assert_eq!(chosen(&all, i64::MAX), last);
        assert_eq!(chosen(&all, 999), older);
        assert_eq!(chosen(&all[1..], i64::MAX), older);
        assert_eq!(chosen(&[copy(&last, 5), copy("unreported", 2000)], i64::MAX), "unreported");
    }
}

#[test]
fn an_excluded_claim_gets_no_scheduled_copy_but_can_be_moved() {
    let mut world = World::new(0);
    let name = VOLUMES[0];
    world.cluster.excluded.insert(name.to_owned());
    world.change(name, |volume| volume.request_backup("scheduled".into(), true, 0));
    world.settle();
    let backups = VOLUMES.map(|name| &world.cluster.volumes[name].backups);
    assert_eq!(backups.map(|one| (one.is_excluded, one.last.is_some())), [(true, false), (false, true)]);

    world.change(name, |volume| volume.request_backup("by hand".into(), false, 0));
    world.settle();
    assert!(world.cluster.volumes[name].backups.last.is_some());
    world.start_move("b");
    world.settle();
    assert_eq!(world.cluster.volumes[name].home.node, "b");
}

#[test]
fn a_target_that_the_pods_cannot_follow_to_is_refused() {
    let refusal = |change: fn(&mut Node, &mut Pod), follows: bool| {
        let mut world = World::new(0);
        world.cluster.pods.push(pod("web", "a"));
        change(Arc::make_mut(world.cluster.nodes.get_mut("b").unwrap()), Arc::make_mut(&mut world.cluster.pods[0]));
        let cluster = &world.cluster;
        let volume = &world.cluster.volumes[VOLUMES[0]];
        cluster.check_controllers(volume).and(cluster.check_target(volume, "b", |_| follows)).err()
    };
    assert_eq!(refusal(|_, _| {}, true), None);
    assert!(matches!(refusal(|_, _| {}, false), Some(Refusal::StaysBehind { claim, .. }) if claim == VOLUMES[1]));
    assert!(matches!(refusal(|node, _| node.spec.unschedulable = true, true), Some(Refusal::Cordoned(_))));
    assert!(matches!(refusal(|node, _| node.status.conditions.clear(), true), Some(Refusal::NotReady(_))));
    assert!(matches!(
        refusal(|node, _| node.metadata.annotations.retain(|_, _| false), true),
        Some(Refusal::OldNode(_))
    ));
    assert!(matches!(refusal(|_, pod| pod.metadata.owner_references.clear(), true), Some(Refusal::NoController(_))));
    let selective = refusal(|_, pod| pod.spec.node_selector.extend([("disk", "ssd")]), true);
    assert!(matches!(selective, Some(Refusal::Affinity { .. })));
    let tainted = refusal(
        |node, _| {
            node.spec.taints = api_types::List::from_json(&json!([{"key": "gpu", "effect": "NoSchedule"}])).unwrap()
        },
        true,
    );
    assert!(matches!(tainted, Some(Refusal::Taint { .. })));
}

#[test]
fn the_volumes_of_one_pod_get_one_request_also_after_two_commands() {
    let all = VOLUMES.map(|name| Arc::new(stored(name)));
    let mut cluster = Cluster::new(&all, vec![node("a", true)]);
    cluster.pods.push(pod("db", "a"));
    let settle = |cluster: &mut Cluster| {
        for name in VOLUMES.iter().cycle().take(4) {
            let clock = Clock { now: 100, waited: Duration::ZERO };
            let next = plan(&cluster.volumes[*name], cluster, Some(HOUR), clock, || format!("of {name}")).next;
            cluster.volumes.insert(next.name.clone(), next);
        }
        VOLUMES.map(|name| cluster.volumes[name].backups.request.clone().unwrap_or_default())
    };
    assert_eq!(settle(&mut cluster), ["of pvc-0"; 2]);
    for (name, token) in VOLUMES.into_iter().zip(["x", "y"]) {
        let mut volume = cluster.volumes[name].clone();
        sets::request(&mut volume, &sets::members(&cluster.volumes[name], &cluster), token.into(), false, 100);
        cluster.volumes.insert(name.into(), volume);
    }
    assert_eq!(settle(&mut cluster), ["y"; 2]);

    // A volume that is done does not take the request again from one that is not.
    let failed = Outcome::Failed { error: "no".into(), kind: None };
    assert!(cluster.volumes.get_mut(VOLUMES[0]).unwrap().report("a", "y", &failed, 100));
    assert_eq!(settle(&mut cluster), ["", "y"]);

    // A restore still finds the partner of a volume that was copied without it since, unless that is excluded.
    cluster.volumes.get_mut(VOLUMES[0]).unwrap().backups.set = None;
    assert_eq!(sets::copied_with(&cluster.volumes[VOLUMES[0]], &cluster)[0].name, VOLUMES[1]);
    cluster.volumes.get_mut(VOLUMES[1]).unwrap().backups.is_excluded = true;
    assert!(sets::copied_with(&cluster.volumes[VOLUMES[0]], &cluster).is_empty());
}

#[test]
fn a_recovery_that_keeps_failing_backs_off_until_its_own_node_returns() {
    let mut world = World::new(0);
    world.settle();
    world.lose_all();
    world.set_power("b", true);
    (0..4).for_each(|_| world.control(VOLUMES[0]));
    let next = |world: &World, failures, seconds| {
        let mut volume = world.cluster.volumes[VOLUMES[0]].clone();
        let transfer = volume.transfer.as_mut().unwrap();
        (transfer.failures, transfer.error) = (failures, Some("the disk is full".into()));
        let clock = Clock { now: 0, waited: Duration::from_secs(seconds) };
        plan(&volume, &world.cluster, None, clock, String::new).next
    };
    for (failures, delay) in [(4, 10), (5, 60), (6, 120), (999, 3600)] {
        let is_due = |seconds| next(&world, failures, seconds).due("b", 0).is_some();
        assert_eq!([delay - 1, delay].map(is_due), [false, true], "after {failures} failures");
    }
    world.set_power("a", true);
    assert_eq!(destination(&next(&world, 5, 0)), "a");
}
