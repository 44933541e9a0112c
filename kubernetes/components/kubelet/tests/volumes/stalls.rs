//! A file server that stops responding, and a driver that is slow during a shutdown.

use std::{cell::RefCell, collections::HashSet, fs, time::Duration};

use kubelet::Options;
use schema::{Object, ObjectExt};
use serde_json::json;

use crate::volumes::{
    Api, Kubelet, Pod, claim,
    csi::driver::{Driver, Fault},
    exists, iscsi, options, sh,
    share::Share,
    until,
};

const SHARE: &str = "/run/data/stalling";
const SLOW: &str = "is taking more than 10s";

fn host_path(kind: &str) -> Vec<Object> {
    vec![json!({"name": "share", "hostPath": {"path": SHARE, "type": kind}})]
}

pub async fn a_stalled_share_holds_up_only_its_own_pods(api: &Api, kubelet: &mut Kubelet) {
    let share = Share::mount(SHARE);
    let with_sub_path = |name: &str| {
        Pod::new(api, name, "echo runs", host_path(""))
            .mount(json!({"name": "share", "mountPath": "/sub", "subPath": "sub"}))
            .create()
    };
    let [restarting, deleted] = ["stall-restarting", "stall-deleted"].map(with_sub_path);
    tokio::join!(restarting.output(), deleted.output());

    share.stall();
    sh("rm /run/out/stall-restarting /run/out/stall-deleted");
    let new: Vec<Pod> =
        (0..6).map(|n| Pod::new(api, &format!("stall-{n}"), "echo runs", host_path("Directory")).create()).collect();
    for pod in new.iter().chain([&restarting, &deleted]) {
        pod.is_held_up_by(SLOW).await;
    }
    // Neither the calls that wait nor a restart of the kubelet hold up anything else.
    kubelet.stop().await;
    *kubelet = Kubelet::start(api);
    let bystander = Pod::new(api, "stall-bystander", "echo runs", vec![json!({"name": "v", "emptyDir": {}})]).create();
    assert_eq!(bystander.output().await, "runs");
    let mut new = new.into_iter();
    let resumed = new.next().unwrap();
    futures::future::join_all(new.chain([deleted, bystander]).map(Pod::delete)).await;
    assert_eq!(share.waiting(), 1);

    share.resume();
    assert_eq!([restarting.output().await, resumed.output().await], ["runs"; 2]);
    tokio::join!(restarting.delete(), resumed.delete());
    println!("stalls::a_stalled_share_holds_up_only_its_own_pods: ok");
}

pub async fn an_update_does_not_access_a_local_volume(api: &Api) {
    let share = Share::mount("/run/data/updated");
    let items = json!([{"path": "all", "fieldRef": {"fieldPath": "metadata.labels"}}]);
    let volumes = vec![
        claim(api, "updated", json!({}), json!({"local": {"path": "/run/data/updated"}})),
        json!({"name": "labels", "downwardAPI": {"items": items}}),
    ];
    let pod = Pod::new(api, "updated", "true", volumes).create();
    pod.output().await;

    share.stall();
    let file = format!("{}/volumes/kubernetes.io~downward-api/labels/all", pod.directory());
    let versions = RefCell::new(HashSet::new());
    // The second update shows that the first one has ended.
    let is_updated_twice = || {
        let labels = json!({"n": rand::random::<u32>().to_string()});
        api.change("pods", "updated", |pod| pod["metadata"]["labels"] = labels);
        versions.borrow_mut().extend(fs::read_to_string(&file));
        (versions.borrow().len() > 2).then_some(())
    };
    until(|| pod.describe("two updates"), is_updated_twice).await;
    assert!(!api.events("updated").iter().any(|message| message.contains(SLOW)), "{}", pod.describe("a slow update"));
    share.resume();
    pod.delete().await;
}

/// The runtime would create the missing directory for the next container.
pub async fn a_container_does_not_restart_without_its_volume(api: &Api) {
    sh("mkdir /run/data/vanishing; echo rows >/run/data/vanishing/file");
    let volumes = vec![json!({"name": "v", "hostPath": {"path": "/run/data/vanishing", "type": "Directory"}})];
    let pod = Pod::new(api, "vanishing", "cat /v/file", volumes).create();
    assert_eq!(pod.output().await, "rows");
    sh("mv /run/data/vanishing /run/data/vanished; rm /run/out/vanishing");
    pod.is_held_up_by("volume \"v\" is missing on the node").await;
    sh("test ! -e /run/data/vanishing; mv /run/data/vanished /run/data/vanishing");
    assert_eq!(pod.output().await, "rows");
    pod.delete().await;
}

pub async fn a_shutdown_unmounts_before_it_stops_the_driver(api: &Api, kubelet: &mut Kubelet) {
    let busctl = r#"[ "$1" = get-property ] && exec echo t 6000000000
        until [ -e /run/out/shutdown ]; do sleep 0.1; done
        echo '{"member": "PrepareForShutdown", "payload": {"data": [true]}}'; exec sleep 1000"#;
    for (name, script) in [("busctl", busctl), ("systemd-inhibit", "exec sleep 1000")] {
        sh(&format!("mkdir -p {0}; install /dev/null {0}/{name}", iscsi::BIN));
        fs::write(format!("{}/{name}", iscsi::BIN), format!("#!/bin/sh\n{script}")).unwrap();
    }
    kubelet.stop().await;
    let shutdown_grace = (Duration::from_secs(600), Duration::from_secs(60));
    *kubelet = Kubelet::with_options(api, Options { shutdown_grace, ..options() });

    api.put("csidrivers", json!({"metadata": {"name": "last"}, "spec": {"attachRequired": false}}));
    let driver = Driver::start("last");
    let calls = ["unpublish flushed", "unstage flushed"];
    calls.iter().for_each(|call| driver.set_fault(call, Fault::Refuse(tonic::Code::Unavailable)));
    let volume = claim(api, "flushed", json!({}), json!({"csi": {"driver": "last", "volumeHandle": "flushed"}}));
    let user = Pod::new(api, "shutdown-user", "true", vec![volume]).create();
    let critical = Pod::new(api, "shutdown-driver", "true", Vec::new()).spec("priority", json!(2_000_001_000)).create();
    tokio::join!(user.output(), critical.output());

    sh("touch /run/out/shutdown");
    let is_stopped = || api.events(critical.object.name()).iter().any(|message| message.starts_with("Stopping"));
    for call in calls {
        until(|| user.describe(call), || (driver.count(call) >= 3).then_some(())).await;
        assert!(!is_stopped(), "the driver was stopped before {call}");
        driver.clear_fault(call);
    }
    until(|| critical.describe("the stop"), || is_stopped().then_some(())).await;
    assert!(!exists(&format!("{}/volumes", user.directory())));
    tokio::join!(user.delete(), critical.delete());
    kubelet.stop().await;
    *kubelet = Kubelet::start(api);
    println!("stalls::a_shutdown_unmounts_before_it_stops_the_driver: ok");
}
