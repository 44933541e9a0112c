//! The device plugin API, with plugins that restart, hang and answer nonsense.

use api_types::{Json, core::NodeStatus};

use super::{device_plugin::Behavior, *};

fn gpus(uid: &str, count: u32) -> Pod {
    pod(uid, &[("c", json!({GPU: count.to_string()}))])
}

/// The capacity and the allocatable amount that replace those in `old`.
fn capacity(node: &TestNode, old: &str) -> [Value; 2] {
    let mut status: NodeStatus = fixture(json!({"capacity": {GPU: old}, "allocatable": {GPU: old}}));
    node.devices.set_capacity(&mut status);
    ["capacity", "allocatable"].map(|list| status.to_json()[list][GPU].clone())
}

fn health(node: &TestNode, uid: &str) -> String {
    node.devices.health(uid, "c")[0].resources[0].health.to_string()
}

#[tokio::test]
async fn devices_are_chosen_with_the_plugin_and_reused_after_init() {
    let node = TestNode::new(Managers::default());
    let plugin = node.plugin(GPU, &[("g0", None), ("g1", None), ("g2", None), ("g3", None), ("", None)]).await;
    assert_eq!(capacity(&node, "0"), ["4", "4"]);
    plugin.set(Behavior::Prefer(&["unknown", "g3", "g3", "g2", "g1"]));
    let amount = |count: &str| json!({GPU: count, "example.com/patched": "1"});
    let first = pod("a", &[("init", amount("2")), ("sidecar", amount("1")), ("c", amount("2"))]);
    assert_eq!(node.admit(&first).await, "g2 g3; g2; g1 g3");
    assert_eq!(node.devices.prepare(&first, "c").await.unwrap().envs["GPUS"], "g1,g3");
    assert_eq!(plugin.calls().last().unwrap(), "PreStartContainer g1,g3");

    let shortage = "UnexpectedAdmissionError: Allocate failed due to requested number of devices unavailable for \
                    example.com/gpu. Requested: 2, Available: 1, which is unexpected";
    assert_eq!(node.admit(&gpus("b", 2)).await, shortage);
    node.devices.release("a");
    let one = gpus("b", 2);
    let other = gpus("c", 2);
    let (one, other) = tokio::join!(node.admit(&one), node.admit(&other));
    assert_eq!([(&one).min(&other), (&one).max(&other)], ["g0 g1", "g2 g3"]);
}

#[tokio::test]
async fn health_and_capacity_follow_the_plugin() {
    let node = TestNode::new(Managers::default());
    let plugin = node.plugin(GPU, &[("g0", None), ("g1", None)]).await;
    assert_eq!(node.admit(&gpus("a", 1)).await, "g0");
    plugin.set_health("g0", "on fire");
    assert_eq!(tokio::time::timeout(TIMEOUT, node.devices.waker.next()).await.unwrap(), ["a".to_owned()].into());
    assert_eq!((health(&node, "a").as_str(), capacity(&node, "2")), ("Unhealthy", [json!("2"), json!("1")]));

    drop(plugin);
    node.until(|state| state.available(GPU).is_err()).await;
    assert_eq!((health(&node, "a").as_str(), capacity(&node, "2")), ("Unknown", [json!("2"), json!("0")]));
    let waiting = gpus("b", 1);
    let (admitted, plugin) = tokio::join!(node.admit(&waiting), node.plugin(GPU, &[("g0", None), ("g1", None)]));
    assert_eq!((admitted.as_str(), health(&node, "a").as_str()), ("g1", "Healthy"));

    // The end of a plugin that has been replaced changes nothing.
    let successor = FakePlugin::start(node.directory.path(), GPU, &[("g2", None)]).await;
    drop(plugin);
    node.until(|state| state.resources[GPU].is_healthy("g2").is_some()).await;
    assert_eq!(node.admit(&gpus("c", 1)).await, "g2");

    drop(successor);
    node.until(|state| state.available(GPU).is_err()).await;
    tokio::time::pause();
    assert!(node.admit(&gpus("d", 1)).await.contains(GPU));
    assert_eq!(capacity(&node, "1"), ["0", "0"]);
    // After the API server has shown the zero, the resource can be patched into the status.
    assert_eq!([capacity(&node, "0"), capacity(&node, "7")], [["0", "0"], ["7", "7"]]);
}

#[tokio::test]
async fn a_bad_plugin_affects_only_its_own_pods() {
    let node = TestNode::new(Managers::default());
    let bad = node.plugin(GPU, &[("g0", None)]).await;
    let _good = node.plugin("example.com/nic", &[("n0", None), ("n1", None)]).await;
    for (behavior, cause) in [
        (Behavior::Fail, "failed in Allocate: rpc error: code = Internal desc = broken"),
        (Behavior::AnswerNothing, "the response has no container"),
        (Behavior::AnswerNonsense, "the environment variable \"A=B\" is invalid"),
    ] {
        bad.set(behavior);
        let rejection = node.admit(&gpus("a", 1)).await;
        assert!(rejection.contains("device plugin of example.com/gpu") && rejection.contains(cause), "{rejection}");
    }

    bad.set(Behavior::Hang);
    let both = json!({GPU: "1", "example.com/nic": "1"});
    let other = json!({"example.com/nic": "2"});
    let both = pod("a", &[("c", both)]);
    let other = pod("b", &[("c", other)]);
    let calls = bad.calls().len();
    let (rejection, ()) = tokio::join!(node.admit(&both), async {
        bad.wait_for_calls(calls + 1).await;
        assert_eq!(node.admit(&other).await, "n0 n1");
        tokio::time::pause();
    });
    assert!(rejection.contains("example.com/gpu failed in GetPreferredAllocation: no response"), "{rejection}");
}

#[tokio::test]
async fn bad_registrations_are_refused() {
    let node = TestNode::new(Managers::default());
    for (version, endpoint, name, cause) in [
        ("v1alpha", "a.sock", GPU, "API versions"),
        ("v1beta1", "../a.sock", GPU, "not in the plugin directory"),
        ("v1beta1", "a.sock", "cpu", "is invalid"),
        ("v1beta1", "a.sock", "kubernetes.io/gpu", "is invalid"),
        ("v1beta1", "a.sock", "example.com/a b", "is invalid"),
        ("v1beta1", SOCKET, GPU, "Unimplemented"),
        ("v1beta1", SOCKET, GPU, "failed to get device plugin options"),
    ] {
        let error = device_plugin::register(node.directory.path(), version, endpoint, name).await.unwrap_err();
        assert!(error.message().contains(cause), "{error}");
    }
    assert!(node.devices.state.lock().resources.is_empty());
}

#[tokio::test]
async fn the_plugin_watcher_registers_and_deregisters() {
    let node = TestNode::new(Managers::default());
    let elsewhere = tempfile::tempdir().unwrap();
    let fake = FakePlugin::listen(elsewhere.path(), &[("g0", None)]);
    let plugin =
        crate::plugins::Plugin { name: GPU.into(), endpoint: fake.socket.clone(), versions: vec!["v1beta1".into()] };
    let handler = node.devices.plugin_handler();
    handler.register(&plugin).await.unwrap();
    node.until(|state| state.available(GPU).is_ok()).await;
    handler.deregister(&crate::plugins::Plugin { endpoint: "/older.sock".into(), ..plugin.clone() }).await;
    assert_eq!(capacity(&node, "0"), ["1", "1"]);
    handler.deregister(&plugin).await;
    assert_eq!(capacity(&node, "1"), ["1", "0"]);
}

#[tokio::test]
async fn after_a_reboot_a_container_waits_for_its_plugin_and_replaces_lost_devices() {
    let node = TestNode::new(Managers::default());
    let old = node.plugin(GPU, &[("g0", None), ("g1", None)]).await;
    let kept = gpus("a", 1);
    let moved = gpus("b", 1);
    assert_eq!([node.admit(&kept).await, node.admit(&moved).await], ["g0", "g1"]);
    let node = node.restart(Managers::default()).await;
    assert!(matches!(node.devices.prepare(&kept, "c").await, Err(Error::PluginAbsent(_))));

    let plugin = node.plugin(GPU, &[("g0", None), ("g2", None)]).await;
    assert!(!old.socket.exists());
    assert_eq!(node.devices.prepare(&kept, "c").await.unwrap().envs["GPUS"], "g0");
    assert_eq!(plugin.calls(), ["Allocate g0", "PreStartContainer g0"]);
    assert_eq!(node.devices.prepare(&moved, "c").await.unwrap().envs["GPUS"], "g2");
}

#[tokio::test]
async fn upstreams_checkpoint_is_read() {
    let directory = Arc::new(tempfile::tempdir().unwrap());
    let text = r#"{"Data":{"PodDeviceEntries":[{"PodUID":"a","ContainerName":"c","ResourceName":"example.com/gpu",
        "DeviceIDs":{"-1":["g1"],"0":["g0"]},"AllocResp":"CgYKAUESAUI="}],"RegisteredDevices":{"example.com/gpu":null}},
        "Checksum":1}"#;
    fs::write(directory.path().join(checkpoint::DEVICES_FILE), text).unwrap();
    let node = TestNode::open(Managers::default(), directory);
    assert_eq!(node.holdings(&gpus("a", 2)), "g0 g1");
    assert_eq!(capacity(&node, "2"), ["0", "0"]);
}
