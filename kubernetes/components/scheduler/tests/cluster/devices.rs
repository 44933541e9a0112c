//! Pods with ResourceClaims, and gangs.

use super::*;

const RESOURCE_CLAIMS: &str = "resourceclaims";
const RULES: &str = "devicetaintrules";

async fn with_devices(nodes: &[&str], device: Value) -> Api {
    let api = cluster_with_devices(nodes, &device).await;
    start(&api, Options::default());
    settle().await;
    api
}

/// Nodes with two CPUs, and one device each of the class `gpu`.
async fn cluster_with_devices(nodes: &[&str], device: &Value) -> Api {
    let api = cluster(nodes, "d").await;
    api.merge("deviceclasses", "gpu", json!({"spec": {"extendedResourceName": "x.io/gpu"}}));
    for node in nodes {
        let pool = json!({"name": node, "generation": 1, "resourceSliceCount": 1});
        let spec = json!({"driver": "x.io", "nodeName": node, "pool": pool, "devices": [device]});
        api.merge("resourceslices", node, json!({"spec": spec}));
    }
    api
}

fn add_claim(api: &Api, name: &str) {
    let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu", "count": 1}});
    api.merge(RESOURCE_CLAIMS, name, json!({"spec": {"devices": {"requests": [request]}}}));
}

fn using(claim: &str) -> Value {
    json!({"spec": {"resourceClaims": [{"name": "gpu", "resourceClaimName": claim}]}})
}

fn pool_of(api: &Api, claim: &str) -> String {
    get(api, RESOURCE_CLAIMS, claim).text("/status/allocation/devices/results/0/pool").to_owned()
}

fn bound(api: &Api, pods: &[&str]) -> usize {
    pods.iter().filter(|pod| !node_of(api, pod).is_empty()).count()
}

fn add_gang(api: &Api, name: &str, min_count: usize) {
    api.merge("podgroups", name, json!({"spec": {"schedulingPolicy": {"gang": {"minCount": min_count}}}}));
}

fn member(group: &str, cpu: &str) -> Value {
    let containers = json!([{"resources": {"requests": {"cpu": cpu}}}]);
    json!({"spec": {"schedulingGroup": {"podGroupName": group}, "containers": containers}})
}

fn slow_device() -> Value {
    json!({"name": "g", "bindingConditions": ["Attached"], "bindingFailureConditions": ["Broken"]})
}

fn report(api: &Api, claim: &str, condition: &str) {
    let since = "2026-01-01T00:00:00Z";
    let conditions = json!([{"type": condition, "status": "True", "reason": "Test", "lastTransitionTime": since}]);
    let device = json!({"driver": "x.io", "pool": pool_of(api, claim), "device": "g", "conditions": conditions});
    api.merge(RESOURCE_CLAIMS, claim, json!({"status": {"devices": [device]}}));
}

#[tokio::test(start_paused = true)]
async fn a_device_is_not_given_twice_while_the_informer_lags() {
    let api = with_devices(&["a"], json!({"name": "g"})).await;
    api.merge("pods", "first", using("one"));
    settle().await;
    assert_pending(&api, "first", "resourceclaim \"one\" not found");
    api.delete("pods", "first");
    add_claim(&api, "one");
    add_claim(&api, "two");
    settle().await;

    api.freeze(RESOURCE_CLAIMS);
    for (pod, claim) in [("p", "one"), ("q", "two"), ("sharing", "one")] {
        api.merge("pods", pod, using(claim));
    }
    settle().await;
    assert_pending(&api, "q", "cannot allocate all claims");
    api.freeze("");
    settle().await;
    let claim = get(&api, RESOURCE_CLAIMS, "one");
    assert_eq!((claim.items("/status/reservedFor").len(), claim.items("/metadata/finalizers").len()), (2, 1));
    assert_eq!([node_of(&api, "p"), node_of(&api, "sharing"), node_of(&api, "q")], ["a", "a", ""]);

    api.delete(RESOURCE_CLAIMS, "one");
    settle().await;
    assert_eq!([node_of(&api, "q"), pool_of(&api, "two")], ["a", "a"]);
}

#[tokio::test(start_paused = true)]
async fn pods_are_scheduled_while_claims_cannot_be_listed() {
    for code in [403, 404] {
        let api = cluster(&["a"], "d").await;
        api.refuse(Some((RESOURCE_CLAIMS, code)));
        api.merge("deviceclasses", "gpu", json!({"spec": {"extendedResourceName": "x.io/gpu"}}));
        let pool = json!({"name": "a", "generation": 1, "resourceSliceCount": 1});
        let spec = json!({"driver": "x.io", "nodeName": "a", "pool": pool, "devices": [{"name": "g"}]});
        api.merge("resourceslices", "a", json!({"spec": spec}));
        let container = json!({"name": "c", "resources": {"requests": {"x.io/gpu": "1"}}});
        api.merge("pods", "gpu", json!({"spec": {"containers": [container]}}));
        api.merge("pods", "plain", json!({"spec": {"containers": [{"name": "c"}]}}));
        start(&api, Options::default());
        settle().await;
        assert_eq!(node_of(&api, "plain"), "a");
        assert_pending(&api, "gpu", "Insufficient x.io/gpu");

        api.refuse(None);
        settle().await;
        assert_eq!(node_of(&api, "gpu"), "a");
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_was_left_on_the_wrong_node_is_allocated_anew() {
    let api = with_devices(&["a", "b"], json!({"name": "g"})).await;
    add_claim(&api, "one");
    let result = json!({"request": "r", "driver": "x.io", "pool": "a", "device": "g"});
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]});
    let allocation = json!({"devices": {"results": [result]}, "nodeSelector": {"nodeSelectorTerms": [term]}});
    let metadata = json!({"finalizers": ["resource.kubernetes.io/delete-protection"]});
    api.merge(RESOURCE_CLAIMS, "one", json!({"metadata": metadata, "status": {"allocation": allocation}}));
    let mut pod = using("one");
    pod["spec"]["nodeSelector"] = json!({HOST: "b"});
    api.merge("pods", "p", pod);
    settle().await;
    assert_eq!([node_of(&api, "p"), pool_of(&api, "one")], ["b", "b"]);
}

#[tokio::test(start_paused = true)]
async fn an_extended_resource_gets_a_claim_where_no_device_plugin_provides_it() {
    let api = with_devices(&["a"], json!({"name": "g"})).await;
    let pod = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"x.io/gpu": "1"}}}]}});
    api.merge("pods", "p", pod.clone());
    api.merge("pods", "q", pod);
    settle().await;
    let status = get(&api, "pods", "p")["status"]["extendedResourceClaimStatus"].clone();
    assert_eq!(status["requestMappings"][0]["requestName"], "container-0-request-0");
    assert_eq!([node_of(&api, "p"), pool_of(&api, status.text("/resourceClaimName"))], ["a", "a"]);
    assert_pending(&api, "q", "cannot allocate all claims");

    api.merge("nodes", "plugin", json!({"status": {"allocatable": {"pods": "9", "x.io/gpu": "1"}}}));
    settle().await;
    assert_eq!(node_of(&api, "q"), "plugin");
    assert!(get(&api, "pods", "q")["status"]["extendedResourceClaimStatus"].is_null());
}

#[tokio::test(start_paused = true)]
async fn a_gang_is_bound_when_all_its_devices_are_ready() {
    let api = with_devices(&["a", "b"], slow_device()).await;
    add_gang(&api, "g", 2);
    for name in ["p", "q"] {
        add_claim(&api, name);
        let mut pod = using(name);
        pod["spec"]["schedulingGroup"] = json!({"podGroupName": "g"});
        api.merge("pods", name, pod);
    }
    settle().await;
    report(&api, "p", "Attached");
    settle().await;
    assert_eq!(bound(&api, &["p", "q"]), 0);

    // Both claims are released, and the API server drops what the driver reported for them.
    report(&api, "q", "Broken");
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_pending(&api, "q", "device binding failed");
    assert_pending(&api, "p", "other pods of the gang");
    assert_eq!([pool_of(&api, "p"), pool_of(&api, "q")], ["", ""]);
    settle().await;
    report(&api, "p", "Attached");
    report(&api, "q", "Attached");
    settle().await;
    assert_eq!(bound(&api, &["p", "q"]), 2);
}

#[tokio::test(start_paused = true)]
async fn of_two_gangs_that_do_not_fit_together_one_runs_whole() {
    let api = running(&["a", "b"], "d").await;
    let first = ["x0", "x1", "x2"];
    let second = ["y0", "y1", "y2"];
    api.merge("pods", "x0", member("x", "1"));
    settle().await;
    assert_pending(&api, "x0", "waiting for pod group \"x\"");
    add_gang(&api, "x", 3);
    add_gang(&api, "y", 3);
    for (pod, group) in [("y0", "y"), ("x1", "x"), ("y1", "y")] {
        api.merge("pods", pod, member(group, "1"));
    }
    settle().await;
    assert_pending(&api, "x0", "waiting for minCount pods");
    api.merge("pods", "x2", member("x", "1"));
    api.merge("pods", "y2", member("y", "1"));
    settle().await;
    assert_eq!([bound(&api, &first), bound(&api, &second)], [3, 0]);
    assert_pending(&api, "y0", "Insufficient cpu");
    let scheduled = |group: &str| get(&api, "podgroups", group).text("/status/conditions/0/status").to_owned();
    assert_eq!([scheduled("x"), scheduled("y")], ["True", "False"]);

    // The waiting gang holds nothing.
    api.merge("pods", "single", json!({"spec": {"containers": [{"resources": {"requests": {"cpu": "1"}}}]}}));
    settle().await;
    assert_eq!(bound(&api, &["single"]), 1);
    first.iter().for_each(|pod| api.delete("pods", pod));
    settle().await;
    assert_eq!((bound(&api, &second), scheduled("y").as_str()), (3, "True"));
}

#[tokio::test(start_paused = true)]
async fn a_gang_preempts_only_if_all_of_it_then_fits() {
    let api = running(&["a", "b"], "d").await;
    for node in ["a", "b"] {
        let containers = json!([{"resources": {"requests": {"cpu": "2"}}}]);
        api.merge("pods", node, json!({"spec": {"nodeName": node, "containers": containers}}));
    }
    let add_members = |group: &str, pods: &[&str]| {
        add_gang(&api, group, pods.len());
        let mut pod = member(group, "2");
        pod["spec"]["priority"] = 10.into();
        pods.iter().for_each(|name| api.merge("pods", name, pod.clone()));
    };
    let victims = || ["a", "b"].map(|pod| get(&api, "pods", pod).is_deleted());
    add_members("large", &["l0", "l1", "l2"]);
    settle().await;
    assert_eq!(victims(), [false, false]);
    add_members("small", &["s0", "s1"]);
    settle().await;
    assert_eq!(victims(), [true, true]);
    api.delete("pods", "a");
    settle().await;
    assert_eq!(bound(&api, &["s0", "s1"]), 0);
    api.delete("pods", "b");
    settle().await;
    assert_eq!([bound(&api, &["s0", "s1"]), bound(&api, &["l0", "l1", "l2"])], [2, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_gang_is_scheduled_when_its_min_count_falls() {
    let api = running(&["a"], "d").await;
    add_gang(&api, "g", 2);
    api.merge("pods", "p", member("g", "1"));
    settle().await;
    assert_pending(&api, "p", "waiting for minCount pods");
    add_gang(&api, "g", 1);
    settle().await;
    assert_eq!(node_of(&api, "p"), "a");
}

/// The pod `p` needs the only device, `x.io/a/g`. The rule is called `r`.
async fn with_rule(selector: &Value, effect: &str) -> Api {
    let api = cluster_with_devices(&["a"], &json!({"name": "g"})).await;
    api.merge(RULES, "r", json!({"spec": {"deviceSelector": selector, "taint": {"key": "k", "effect": effect}}}));
    add_claim(&api, "one");
    api.merge("pods", "p", using("one"));
    api
}

#[tokio::test(start_paused = true)]
async fn a_rule_taints_the_devices_that_it_selects() {
    for (selector, effect, node) in [
        (Value::Null, "NoSchedule", "a"),
        (json!({}), "NoSchedule", ""),
        (json!({}), "None", "a"),
        (json!({"driver": "x.io", "pool": "a", "device": "g"}), "NoExecute", ""),
        (json!({"driver": "y.io"}), "NoExecute", "a"),
        (json!({"pool": "b"}), "NoExecute", "a"),
        (json!({"pool": "a", "device": "h"}), "NoExecute", "a"),
    ] {
        let api = with_rule(&selector, effect).await;
        start(&api, Options::default());
        settle().await;
        assert_eq!(node_of(&api, "p"), node, "{selector} {effect}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_tainted_device_is_allocated_when_the_rule_ends_or_is_tolerated() {
    let lifts: [fn(&Api); 3] = [
        |api| api.delete(RULES, "r"),
        |api| api.merge(RULES, "r", json!({"spec": {"deviceSelector": {"pool": "b"}}})),
        |api| {
            let exactly = json!({"deviceClassName": "gpu", "tolerations": [{"key": "k", "operator": "Exists"}]});
            api.delete(RESOURCE_CLAIMS, "one");
            let requests = json!([{"name": "r", "exactly": exactly}]);
            api.merge(RESOURCE_CLAIMS, "one", json!({"spec": {"devices": {"requests": requests}}}));
        },
    ];
    for lift in lifts {
        let api = with_rule(&json!({"pool": "a"}), "NoSchedule").await;
        start(&api, Options::default());
        settle().await;
        assert_pending(&api, "p", "cannot allocate all claims");
        lift(&api);
        settle().await;
        assert_eq!(node_of(&api, "p"), "a");
    }
}

#[tokio::test(start_paused = true)]
async fn devices_are_allocated_without_the_api_or_the_gate_of_rules() {
    for (refusal, gate) in [(Some((RULES, 403)), true), (Some((RULES, 404)), true), (None, false)] {
        let api = with_rule(&json!({}), "NoSchedule").await;
        api.refuse(refusal);
        start(&api, with_gate(&format!("DRADeviceTaintRules={gate}")));
        settle().await;
        assert_eq!(node_of(&api, "p"), "a");
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_device_ends_at_the_binding_timeout() {
    let api = cluster_with_devices(&["a"], &slow_device()).await;
    add_claim(&api, "one");
    api.merge("pods", "p", using("one"));
    start(&api, with_arguments("DynamicResources", &json!({"bindingTimeout": "45s"})));
    let has_timed_out = || api.events("p").iter().any(|event| event.contains("device binding timeout"));
    settle().await;
    assert!(!has_timed_out());
    settle().await;
    assert!(has_timed_out());
}
