//! The whole scheduler against the real API server, on a paused clock.

mod devices;
mod storage;

use std::time::Duration;

use http::Method;
use scheduler::{Error, Options};
use schema::ObjectExt;
use serde_json::{Value, json};
use testkit_api::Api;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";
const HOST: &str = "kubernetes.io/hostname";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

fn start(api: &Api, options: Options) -> JoinHandle<Result<(), Error>> {
    tokio::spawn(scheduler::run(api.client(), options, CancellationToken::new()))
}

fn with_gate(gate: &str) -> Options {
    let flags = flags::Flags::read(scheduler::FLAGS, [format!("--feature-gates={gate}")]).unwrap();
    Options::from_flags(&flags, &[]).unwrap()
}

fn with_arguments(plugin: &str, args: &Value) -> Options {
    let config = json!({
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "kind": "KubeSchedulerConfiguration",
        "profiles": [{"pluginConfig": [{"name": plugin, "args": args}]}],
    });
    let mut options = Options::default();
    options.apply_config(&config).unwrap();
    options
}

#[track_caller]
fn get(api: &Api, plural: &str, name: &str) -> Value {
    api.get(plural, name).expect(name)
}

/// Longer than any backoff, and much shorter than the five minutes after which every waiting pod is tried again.
async fn settle() {
    tokio::time::sleep(Duration::from_secs(30)).await;
}

/// Nodes with two CPUs, and the unbound claim `data` of a class with this provisioner.
async fn cluster(nodes: &[&str], provisioner: &str) -> Api {
    let api = Api::on_this_runtime().await;
    for name in nodes {
        let status = json!({"allocatable": {"cpu": "2", "pods": "110"}});
        api.merge("nodes", name, json!({"metadata": {"labels": {HOST: name}}, "status": status}));
    }
    api.merge("storageclasses", "c", json!({"provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"}));
    let resources = json!({"requests": {"storage": "1Gi"}});
    let spec = json!({"storageClassName": "c", "accessModes": ["ReadWriteOnce"], "resources": resources});
    api.merge(CLAIMS, "data", json!({"spec": spec}));
    api
}

async fn running(nodes: &[&str], provisioner: &str) -> Api {
    let api = cluster(nodes, provisioner).await;
    start(&api, Options::default());
    settle().await;
    api
}

fn add_user(api: &Api, name: &str) {
    api.merge("pods", name, json!({"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]}}));
}

fn add_volume(api: &Api, name: &str, node: &str, claim: Value) {
    let term = json!({"matchExpressions": [{"key": HOST, "operator": "In", "values": [node]}]});
    let affinity = json!({"required": {"nodeSelectorTerms": [term]}});
    let spec = json!({
        "storageClassName": "c", "claimRef": claim, "nodeAffinity": affinity, "local": {"path": "/disk"},
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
    });
    let phase = if claim.is_null() { "Available" } else { "Released" };
    api.merge(VOLUMES, name, json!({"spec": spec, "status": {"phase": phase}}));
}

fn bind_claim(api: &Api, volume: &str) {
    let metadata = json!({"annotations": {"pv.kubernetes.io/bind-completed": "yes"}});
    api.merge(CLAIMS, "data", json!({"metadata": metadata, "spec": {"volumeName": volume}}));
}

fn selected(api: &Api) -> String {
    get(api, CLAIMS, "data").annotation(SELECTED_NODE).expect("a selected node").to_owned()
}

fn node_of(api: &Api, pod: &str) -> String {
    get(api, "pods", pod).text("/spec/nodeName").to_owned()
}

#[track_caller]
fn assert_pending(api: &Api, pod: &str, reason: &str) {
    let pod = get(api, "pods", pod);
    assert!(pod["spec"]["nodeName"].is_null() && pod.text("/status/conditions/0/message").contains(reason), "{pod}");
}

#[tokio::test(start_paused = true)]
async fn a_released_volume_does_not_go_to_a_new_claim_of_the_same_name() {
    let api = running(&["a"], "example.com/disk").await;
    add_volume(&api, "old", "a", json!({"namespace": "default", "name": "data", "uid": "earlier"}));
    settle().await;
    add_user(&api, "p");
    settle().await;
    assert_eq!(get(&api, VOLUMES, "old")["spec"]["claimRef"]["uid"], "earlier");
    assert_eq!(selected(&api), "a");
}

#[tokio::test(start_paused = true)]
async fn pods_that_share_a_new_claim_go_to_one_node() {
    let api = running(&["a", "b", "c"], "example.com/disk").await;
    let pods = ["1", "2", "3", "4", "5", "6"];
    api.freeze(CLAIMS);
    pods.iter().for_each(|pod| add_user(&api, pod));
    settle().await;
    let node = selected(&api);
    add_volume(&api, "v", &node, json!({"uid": "data"}));
    bind_claim(&api, "v");
    api.freeze("");
    settle().await;
    assert_eq!(pods.map(|pod| node_of(&api, pod)), [node.as_str(); 6]);
    assert!(!pods.iter().any(|pod| api.has_event(pod, "FailedScheduling")), "each was bound at the first attempt");
}

#[tokio::test(start_paused = true)]
async fn pods_that_share_a_claim_reserve_one_static_volume() {
    let api = running(&["a", "b"], "kubernetes.io/no-provisioner").await;
    ["a", "b"].iter().for_each(|node| add_volume(&api, node, node, Value::Null));
    settle().await;
    api.freeze(VOLUMES);
    let pods = ["1", "2", "3", "4"];
    pods.iter().for_each(|pod| add_user(&api, pod));
    settle().await;
    let reserved: Vec<_> =
        ["a", "b"].into_iter().filter(|name| get(&api, VOLUMES, name)["spec"]["claimRef"].is_object()).collect();
    assert_eq!(reserved.len(), 1);
    bind_claim(&api, reserved[0]);
    settle().await;
    assert_eq!(pods.map(|pod| node_of(&api, pod)), [reserved[0]; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_selected_node_is_not_overwritten_from_a_stale_cache() {
    let api = running(&["a"], "example.com/disk").await;
    api.freeze(CLAIMS);
    api.merge(CLAIMS, "data", json!({"metadata": {"annotations": {SELECTED_NODE: "b"}}}));
    add_user(&api, "p");
    settle().await;
    assert_eq!(selected(&api), "b");
    assert_pending(&api, "p", "already being provisioned on node \"b\"");
}

#[tokio::test(start_paused = true)]
async fn a_pod_follows_a_volume_that_was_made_on_another_node() {
    let api = running(&["a", "b"], "example.com/disk").await;
    add_user(&api, "p");
    settle().await;
    let other = if selected(&api) == "a" { "b" } else { "a" };
    add_volume(&api, "v", other, json!({"uid": "data"}));
    bind_claim(&api, "v");
    settle().await;
    assert_eq!(node_of(&api, "p"), other);
}

#[tokio::test(start_paused = true)]
async fn attachments_count_against_a_nodes_limit_until_they_are_gone() {
    let api = running(&["a"], "d").await;
    api.merge("csinodes", "a", json!({"spec": {"drivers": [{"name": "d", "allocatable": {"count": 1}}]}}));
    for name in ["old", "new"] {
        api.merge(VOLUMES, name, json!({"spec": {"csi": {"driver": "d", "volumeHandle": name}}}));
    }
    let spec = json!({"attacher": "d", "nodeName": "a", "source": {"persistentVolumeName": "old"}});
    api.merge("volumeattachments", "old", json!({"spec": spec}));
    bind_claim(&api, "new");
    settle().await;
    add_user(&api, "p");
    settle().await;
    assert_pending(&api, "p", "exceed max volume count");
    api.delete("volumeattachments", "old");
    settle().await;
    assert_eq!(node_of(&api, "p"), "a");
}

#[tokio::test(start_paused = true)]
async fn a_volumes_beta_zone_label_matches_a_nodes_current_one() {
    let api = running(&["a", "b"], "d").await;
    for name in ["a", "b"] {
        api.merge("nodes", name, json!({"metadata": {"labels": {"topology.kubernetes.io/zone": name}}}));
    }
    api.merge(VOLUMES, "v", json!({"metadata": {"labels": {"failure-domain.beta.kubernetes.io/zone": "b"}}}));
    bind_claim(&api, "v");
    settle().await;
    add_user(&api, "p");
    settle().await;
    assert_eq!(node_of(&api, "p"), "b");
}

/// Asserts that, next to the pods in `others`, a pod with `spec` is pending with `reason` until `change` runs.
async fn waits_until(others: &[(&str, Value)], spec: Value, reason: &str, change: impl FnOnce(&Api)) {
    let api = cluster(&["a", "b"], "d").await;
    api.merge("nodes", "b", json!({"spec": {"unschedulable": true}}));
    for (name, pod) in others {
        api.merge("pods", name, pod.clone());
    }
    api.merge("pods", "p", json!({"metadata": {"labels": {"app": "web"}}, "spec": spec}));
    start(&api, Options::default());
    settle().await;
    assert_pending(&api, "p", reason);
    change(&api);
    settle().await;
    assert_eq!(node_of(&api, "p"), "a");
}

#[tokio::test(start_paused = true)]
async fn a_waiting_pod_is_tried_again_when_the_obstacle_goes() {
    let web = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"nodeName": "a", "containers": cpu("2")}});
    let others = [("other", web)];
    let shrink = |api: &Api| api.merge("pods", "other", json!({"spec": {"containers": cpu("1")}}));
    waits_until(&others, json!({"containers": cpu("1")}), "Insufficient cpu", shrink).await;

    let mut term = json!({"topologyKey": HOST, "labelSelector": {"matchLabels": {"app": "web"}}});
    let apart = json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
    let relabel = |api: &Api| api.merge("pods", "other", json!({"metadata": {"labels": {"app": "db"}}}));
    waits_until(&others, apart, "anti-affinity", relabel).await;

    term["maxSkew"] = 1.into();
    term["whenUnsatisfiable"] = "DoNotSchedule".into();
    let spread = json!({"topologySpreadConstraints": [term]});
    waits_until(&others, spread, "topology spread", |api| api.delete("nodes", "b")).await;
}

#[tokio::test(start_paused = true)]
async fn a_terminal_pod_releases_its_resources() {
    let containers = json!([{"resources": {"requests": {"cpu": "2"}}}]);
    let others = [("other", json!({"spec": {"nodeName": "a", "containers": containers}}))];
    let finish = |api: &Api| api.merge("pods", "other", json!({"status": {"phase": "Succeeded"}}));
    waits_until(&others, json!({"containers": containers}), "Insufficient cpu", finish).await;
}

#[tokio::test(start_paused = true)]
async fn a_preemptor_is_nominated_and_then_replaces_its_victim() {
    let api = running(&["a"], "d").await;
    let containers = json!([{"resources": {"requests": {"cpu": "2"}}}]);
    api.merge("pods", "victim", json!({"spec": {"nodeName": "a", "containers": containers}}));
    api.merge("pods", "p", json!({"spec": {"priority": 9, "containers": containers}}));
    settle().await;
    let victim = get(&api, "pods", "victim");
    assert!(victim.is_deleted());
    assert_eq!(victim.text("/status/conditions/0/reason"), "PreemptionByScheduler");
    assert_eq!(get(&api, "pods", "p")["status"]["nominatedNodeName"], "a");
    assert_pending(&api, "p", "Insufficient cpu");
    api.delete("pods", "victim");
    settle().await;
    assert_eq!(node_of(&api, "p"), "a");
}

fn cpu(amount: &str) -> Value {
    json!([{"resources": {"requests": {"cpu": amount}}}])
}

#[tokio::test(start_paused = true)]
async fn two_preemptors_share_a_node_before_their_bindings_are_reported() {
    let api = running(&["a"], "d").await;
    api.merge("pods", "victim", json!({"spec": {"nodeName": "a", "containers": cpu("2")}}));
    for name in ["p", "q"] {
        api.merge("pods", name, json!({"spec": {"priority": 9, "containers": cpu("1")}}));
    }
    settle().await;
    api.delete("pods", "victim");
    api.freeze_from_now("pods");
    settle().await;
    assert_eq!([node_of(&api, "p"), node_of(&api, "q")], ["a", "a"]);
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_loses_its_nomination_preempts_elsewhere() {
    let api = running(&["a", "b"], "d").await;
    for (node, priority) in [("a", 1), ("b", 2)] {
        api.merge("pods", node, json!({"spec": {"nodeName": node, "priority": priority, "containers": cpu("2")}}));
    }
    for (name, priority) in [("low", 5), ("high", 9)] {
        api.merge("pods", name, json!({"spec": {"priority": priority, "containers": cpu("2")}}));
        settle().await;
        assert_eq!(get(&api, "pods", name)["status"]["nominatedNodeName"], "a");
    }
    ["a", "b"].iter().filter(|name| get(&api, "pods", name).is_deleted()).for_each(|name| api.delete("pods", name));
    settle().await;
    assert_eq!([node_of(&api, "high"), node_of(&api, "low")], ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn a_disk_has_one_writer_on_a_node() {
    let disk = |read_only: bool| json!([{"iscsi": {"iqn": "iqn.2026-01.com.example", "readOnly": read_only}}]);
    let others = [
        ("reader", json!({"spec": {"nodeName": "a", "volumes": disk(true)}})),
        ("writer", json!({"spec": {"nodeName": "a", "volumes": disk(false)}})),
    ];
    waits_until(&others, json!({"volumes": disk(true)}), "no available disk", |api| api.delete("pods", "writer")).await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_waits_for_a_node_that_declares_its_features() {
    let spec = json!({"containers": [{"restartPolicyRules": [{"action": "RestartAllContainers"}]}]});
    let status = json!({"status": {"declaredFeatures": ["RestartAllContainersOnContainerExits"]}});
    waits_until(&[], spec, "required features", |api| api.merge("nodes", "a", status)).await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_bound_after_the_lease_is_lost_until_the_next_run() {
    let api = cluster(&["a"], "example.com/disk").await;
    let options = Options { identity: Some("one".into()), ..Options::default() };
    let first = start(&api, options.clone());
    add_user(&api, "p");
    settle().await;
    assert_eq!(selected(&api), "a");
    api.merge("leases", "kube-system/kube-scheduler", json!({"spec": {"holderIdentity": "another"}}));
    let end = tokio::time::timeout(Duration::from_secs(15), first).await.expect("it stops").unwrap();
    assert!(matches!(end, Err(Error::LeaseLost)));

    add_volume(&api, "v", "a", json!({"uid": "data"}));
    bind_claim(&api, "v");
    settle().await;
    assert_eq!(node_of(&api, "p"), "");
    start(&api, options);
    settle().await;
    assert_eq!(node_of(&api, "p"), "a");
}

#[tokio::test(start_paused = true)]
async fn many_pods_are_scheduled_in_one_turn_of_a_busy_runtime() {
    let api = running(&["a", "b", "c"], "none").await;
    let pods: Vec<String> = (0..300).map(|number| format!("pod-{number}")).collect();
    pods.iter().for_each(|pod| api.merge("pods", pod, json!({"spec": {}})));
    let other_task = tokio::spawn(async move {
        let mut turns = 0;
        while turns < 100 && pods.iter().any(|pod| node_of(&api, pod).is_empty()) {
            tokio::task::yield_now().await;
            turns += 1;
        }
        turns
    });
    assert!(other_task.await.unwrap() < 100);
}

#[tokio::test(start_paused = true)]
async fn a_pod_with_affinity_follows_a_pod_that_is_scheduled_later() {
    let term = json!({"topologyKey": HOST, "labelSelector": {"matchLabels": {"app": "db"}}});
    let spec = json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
    let add = |api: &Api| api.merge("pods", "db", json!({"metadata": {"labels": {"app": "db"}}, "spec": {}}));
    waits_until(&[], spec, "pod affinity", add).await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_pod_preempts_as_soon_as_that_helps() {
    let api = running(&["a"], "d").await;
    for (name, priority) in [("low", 1), ("peer", 9)] {
        api.merge("pods", name, json!({"spec": {"nodeName": "a", "priority": priority, "containers": cpu("1")}}));
    }
    api.merge("pods", "p", json!({"spec": {"priority": 9, "containers": cpu("2")}}));
    settle().await;
    assert!(!get(&api, "pods", "low").is_deleted());
    api.delete("pods", "peer");
    settle().await;
    assert!(get(&api, "pods", "low").is_deleted());
}

#[tokio::test(start_paused = true)]
async fn a_preemptor_that_cannot_use_its_victims_place_preempts_again() {
    let api = running(&["a", "b"], "d").await;
    for (node, priority) in [("a", 1), ("b", 2)] {
        api.merge("pods", node, json!({"spec": {"nodeName": node, "priority": priority, "containers": cpu("2")}}));
    }
    api.merge("pods", "p", json!({"spec": {"priority": 9, "containers": cpu("2")}}));
    settle().await;
    assert_eq!(get(&api, "pods", "p")["status"]["nominatedNodeName"], "a");
    api.merge("nodes", "a", json!({"spec": {"unschedulable": true}}));
    settle().await;
    api.delete("pods", "a");
    settle().await;
    assert_eq!(get(&api, "pods", "p")["status"]["nominatedNodeName"], "b");
}

fn nominated_node_of(api: &Api, pod: &str) -> String {
    get(api, "pods", pod).text("/status/nominatedNodeName").to_owned()
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_waits_for_its_volume_keeps_its_place_through_a_restart() {
    let api = cluster(&["a"], "d").await;
    let first = start(&api, Options::default());
    let volumes = json!([{"persistentVolumeClaim": {"claimName": "data"}}]);
    api.merge("pods", "waiting", json!({"spec": {"volumes": volumes, "containers": cpu("2")}}));
    settle().await;
    assert_eq!(nominated_node_of(&api, "waiting"), "a");

    first.abort();
    api.merge("pods", "later", json!({"spec": {"containers": cpu("2")}}));
    start(&api, Options::default());
    settle().await;
    assert_pending(&api, "later", "Insufficient cpu");

    add_volume(&api, "v", "a", json!({"uid": "data"}));
    bind_claim(&api, "v");
    settle().await;
    assert_eq!(node_of(&api, "waiting"), "a");
    assert_eq!(nominated_node_of(&api, "waiting"), "");
}

#[tokio::test(start_paused = true)]
async fn a_failed_binding_ends_the_nomination() {
    for informer_lags in [false, true] {
        let api = running(&["a"], "d").await;
        add_user(&api, "p");
        if informer_lags {
            api.freeze_from_now("pods");
        }
        settle().await;
        assert_eq!(nominated_node_of(&api, "p"), "a");
        api.merge(CLAIMS, "data", json!({"metadata": {"annotations": {SELECTED_NODE: null}}}));
        // After the backoff, the next attempt nominates the pod again.
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_pending(&api, "p", "provisioning failed");
        assert_eq!(nominated_node_of(&api, "p"), "");
    }
}

#[tokio::test(start_paused = true)]
async fn a_victim_that_waits_for_its_volume_is_not_deleted() {
    let api = running(&["a"], "d").await;
    let volumes = json!([{"persistentVolumeClaim": {"claimName": "data"}}]);
    api.merge("pods", "victim", json!({"spec": {"volumes": volumes, "containers": cpu("2")}}));
    settle().await;
    api.merge("pods", "p", json!({"spec": {"priority": 9, "containers": cpu("2")}}));
    settle().await;
    assert_eq!(node_of(&api, "p"), "a");
    assert_pending(&api, "victim", "Insufficient cpu");
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_not_bound_to_a_node_that_was_deleted_while_its_volume_was_made() {
    let api = running(&["a", "b"], "d").await;
    add_user(&api, "p");
    settle().await;
    let deleted = selected(&api);
    api.delete("nodes", &deleted);
    settle().await;
    api.merge(VOLUMES, "v", json!({"spec": {"csi": {"driver": "d", "volumeHandle": "v"}}}));
    bind_claim(&api, "v");
    settle().await;
    assert_eq!(node_of(&api, "p"), if deleted == "a" { "b" } else { "a" });
}

#[tokio::test(start_paused = true)]
async fn a_terminating_pod_that_waits_for_its_volume_gives_up_its_place() {
    let api = running(&["a"], "d").await;
    let spec = json!({"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}], "containers": cpu("2")});
    api.merge("pods", "job", json!({"metadata": {"finalizers": ["example.com/keep"]}, "spec": spec}));
    settle().await;
    api.merge("pods", "p", json!({"spec": {"containers": cpu("2")}}));
    settle().await;
    assert_pending(&api, "p", "Insufficient cpu");
    api.client().ask(Method::DELETE, "/api/v1/namespaces/default/pods/job", None).await.unwrap();
    settle().await;
    assert_eq!(node_of(&api, "p"), "a");
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_bound_without_an_ignorable_extender_that_does_not_answer() {
    let api = cluster(&["a"], "d").await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let extender = scheduler::Extender::from_config(&json!({"urlPrefix": url, "bindVerb": "bind", "ignorable": true}));
    start(&api, Options { extenders: vec![extender.unwrap()], ..Options::default() });
    api.merge("pods", "p", json!({"spec": {}}));
    settle().await;
    assert_eq!(node_of(&api, "p"), "a");
}
