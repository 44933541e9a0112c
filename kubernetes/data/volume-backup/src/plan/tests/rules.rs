//! Single rules of moves and the schedule.

use super::*;
use crate::copies::{VolumeCopy, choice};

#[test]
fn a_record_with_the_stale_nodes_of_an_earlier_release_opens() {
    let mut stored = stored(VOLUMES[0]);
    let record = r#"{"repository":"r","isScheduled":true,"requestedAt":5,"staleNodes":["b"]}"#;
    stored.metadata.annotations.insert("rudder.io/backups", record);
    assert_eq!(Volume::read(&stored).unwrap().backups.repository.as_deref(), Some("r"));
}

#[test]
fn backups_follow_the_interval_and_resume_after_a_wrong_date() {
    let cluster = cluster();
    let mut volume = copied(VOLUMES[0]);
    let is_due = |volume: &Volume, age| is_backup_due(volume, &cluster, HOUR, volume.backups.requested_at + age);
    assert_eq!([-86_400, -5, 3599, 3600].map(|age| is_due(&volume, age)), [true, false, false, true]);
    volume.backups.error = Some("the disk is full".into());
    assert_eq!([299, 300].map(|age| is_due(&volume, age)), [false, true]);
}

#[test]
fn a_failed_hook_is_a_failed_backup_but_stops_no_move() {
    let outcome = Outcome::Uploaded { error: "no hook".into(), has_stalled: false };
    let mut volume = copied(VOLUMES[0]);
    volume.request_backup("request".into(), true, 0);
    assert!(volume.report("a", "request", &outcome, 0));
    assert_eq!(volume.backups.error.as_deref(), Some("node a: no hook"));

    volume.begin(Transfer::new(&volume, Id::random(), Source::Home, place("b")));
    assert!(volume.report("a", &volume.due("a", 0).unwrap().request, &outcome, 0));
    assert_eq!(volume.transfer.unwrap().phase, Phase::Prepared);
}

#[test]
fn a_restore_in_place_is_followed_by_one_copy() {
    let cluster = cluster();
    let mut volume = copied(VOLUMES[0]);
    let now = volume.backups.requested_at + 1;
    let mut transfer = Transfer::new(&volume, Id::random(), Source::Backup(backup(VOLUMES[0])), place("a"));
    transfer.enter(Phase::Installing);
    let installed = Outcome::Installed { generation: transfer.generation.clone() };
    volume.begin(transfer);
    assert!(volume.report("a", &volume.due("a", 0).unwrap().request, &installed, now));
    assert!(volume.transfer.is_none() && is_backup_due(&volume, &cluster, HOUR, now));
    volume.request_backup("request".into(), true, now);
    assert!(volume.report("a", "request", &failed(), now));
    assert!(!is_backup_due(&volume, &cluster, HOUR, now));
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
        generation: None,
        moment: None,
        may_be_inconsistent: false,
    };
    for (time, expected) in [(5, 1000), (1010, 1010), (9000, 1060)] {
        let mut volume = Volume::read(&stored(VOLUMES[0])).unwrap();
        volume.set_repository(Some("r".into()));
        volume.request_backup("request".into(), true, 1000);
        let outcome = Outcome::BackedUp(backed_up(time));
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
fn an_excluded_claim_gets_only_the_copies_that_are_asked_for() {
    let mut cluster = cluster();
    cluster.excluded.insert(VOLUMES[0].to_owned());
    for is_scheduled in [true, false] {
        let mut volume = cluster.volumes[VOLUMES[0]].clone();
        volume.request_backup("request".into(), is_scheduled, 0);
        let volume = next(&next(&volume, &cluster, Some(HOUR), 0), &cluster, Some(HOUR), 0);
        assert_eq!((volume.backups.is_excluded, volume.backups.request.is_some()), (true, !is_scheduled));
    }
}

#[test]
fn a_target_that_the_pods_cannot_follow_to_is_refused() {
    let refusal = |change: fn(&mut Node, &mut Pod), follows: bool| {
        let mut cluster = cluster();
        cluster.pods.push(pod("web", "a"));
        change(Arc::make_mut(cluster.nodes.get_mut("b").unwrap()), Arc::make_mut(&mut cluster.pods[0]));
        let volume = &cluster.volumes[VOLUMES[0]];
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
            let id = Id::from(u64::from(*name == VOLUMES[0]));
            let next = plan(&cluster.volumes[*name], cluster, &Facts::default(), Some(HOUR), clock, id).next;
            cluster.volumes.insert(next.name.clone(), next);
        }
        VOLUMES.map(|name| cluster.volumes[name].backups.request.clone().unwrap_or_default())
    };
    assert_eq!(settle(&mut cluster), ["000000000001"; 2]);
    for (name, token) in VOLUMES.into_iter().zip(["x", "y"]) {
        let mut volume = cluster.volumes[name].clone();
        sets::request(&mut volume, &sets::members(&cluster.volumes[name], &cluster), token.into(), false, 100);
        cluster.volumes.insert(name.into(), volume);
    }
    assert_eq!(settle(&mut cluster), ["y"; 2]);

    // A volume that is done does not take the request again from one that is not.
    assert!(cluster.volumes.get_mut(VOLUMES[0]).unwrap().report("a", "y", &failed(), 100));
    assert_eq!(settle(&mut cluster), ["", "y"]);

    // A restore still finds the partner of a volume that was copied without it since, unless that is excluded.
    cluster.volumes.get_mut(VOLUMES[0]).unwrap().backups.set = None;
    assert_eq!(sets::copied_with(&cluster.volumes[VOLUMES[0]], &cluster)[0].name, VOLUMES[1]);
    cluster.volumes.get_mut(VOLUMES[1]).unwrap().backups.is_excluded = true;
    assert!(sets::copied_with(&cluster.volumes[VOLUMES[0]], &cluster).is_empty());
}
