use std::sync::Arc;

use api_client::Delta;
use api_types::core::Pod;
use serde_json::{Value, json};

use super::*;
use crate::{
    cache::NominatedPod,
    framework::{
        ObjectKey, PodParser,
        fixtures::{decode, pod_info},
    },
};

#[derive(Default)]
struct Cluster {
    cache: Cache,
    algorithm: Algorithm,
}

impl Cluster {
    fn schedule(&mut self, pod: &PodInfo, profile: &Profile) -> Result<NodeIndex, Unschedulable> {
        self.algorithm.schedule_pod(pod, (0, profile), &self.cache)
    }
}

fn key(name: &str) -> ObjectKey {
    ObjectKey { namespace: "a".into(), name: name.into() }
}

fn cluster(nodes: &[Value]) -> Cluster {
    let mut cluster = Cluster::default();
    for node in nodes {
        cluster.cache.set_node(decode(node));
    }
    cluster
}

fn node(name: &str, cpu: &str, taints: Value) -> Value {
    let allocatable = json!({"cpu": cpu, "memory": "8Gi", "pods": "110"});
    json!({
        "metadata": {"name": name, "labels": {"name": name}},
        "spec": {"taints": taints},
        "status": {"allocatable": allocatable},
    })
}

fn pod(name: &str, cpu: &str, spec: Value) -> Arc<PodInfo> {
    let metadata = json!({"name": name, "namespace": "a", "uid": name, "labels": {"app": "web"}});
    let mut pod = json!({"metadata": metadata, "spec": spec});
    pod["spec"]["containers"] = json!([{"resources": {"requests": {"cpu": cpu}}}]);
    pod_info(&pod)
}

#[test]
fn a_burst_of_small_pods_spreads_over_the_nodes_with_equal_scores() {
    let nodes: Vec<Value> = (0..400).map(|number| node(&format!("n{number}"), "64", json!([]))).collect();
    let mut cluster = cluster(&nodes);
    let profile = Profile::default();
    let pod = |name: String, cpu: &str| {
        let containers = json!([{"resources": {"requests": {"cpu": cpu, "memory": "1Mi"}}}]);
        let metadata = json!({"name": name, "namespace": "a", "uid": name});
        pod_info(&json!({"metadata": metadata, "spec": {"containers": containers}}))
    };
    // No node is empty, because an empty node's balance score differs from that of a node with one small pod.
    for number in 0..400 {
        let first = pod(format!("first-{number}"), if number < 200 { "32" } else { "10m" });
        cluster.cache.set_pod(first, &format!("n{number}").into());
    }
    let mut placed = [0; 400];
    for number in 0..100 {
        let small = pod(number.to_string(), "10m");
        let index = cluster.schedule(&small, &profile).unwrap();
        placed[index] += 1;
        let name = cluster.cache.nodes()[index].name.clone();
        cluster.cache.set_pod(small, &name);
    }
    assert_eq!(placed[..200], [0; 200]);
    assert!(placed.iter().all(|pods| *pods <= 4), "{placed:?}");
}

#[test]
fn a_serving_ingress_proxy_yields_its_ports_only_to_the_namespace_that_had_them() {
    let mut cluster = Cluster::default();
    for (state, yields_to, expected) in
        [("serving", "", [false, false, true]), ("serving", "a", [true, false, true]), ("", "a", [true; 3])]
    {
        let mut node = node("n", "2", json!([]));
        node["metadata"]["annotations"] = json!({"rudder.io/ingress": state, "rudder.io/ingress-yields-to": yields_to});
        assert!(cluster.cache.set_node(decode(&node)).is_some());
        let fits = [("a", "TCP"), ("b", "TCP"), ("b", "UDP")].map(|(namespace, protocol)| {
            let spec = json!({"containers": [{"ports": [{"hostPort": 443, "protocol": protocol}]}]});
            let pod = pod_info(&json!({"metadata": {"name": "p", "namespace": namespace}, "spec": spec}));
            cluster.schedule(&pod, &Profile::default()).is_ok()
        });
        assert_eq!(fits, expected, "{state} {yields_to}");
    }
}

#[test]
fn equal_pods_spread_until_the_nodes_are_full() {
    let mut cluster = cluster(&[node("a", "2", json!([])), node("b", "2", json!([]))]);
    let profile = Profile::default();
    let mut placed = [0, 0];
    for number in 0..4 {
        let pod = pod(&number.to_string(), "1", json!({}));
        let index = cluster.schedule(&pod, &profile).unwrap();
        placed[index] += 1;
        let name = cluster.cache.nodes()[index].name.clone();
        cluster.cache.set_pod(pod, &name);
        assert!(placed[0] - placed[1] <= 1 && placed[1] - placed[0] <= 1);
    }
    let error = cluster.schedule(&pod("x", "1", json!({})), &profile).err().unwrap().error;
    assert_eq!(
        error.to_string(),
        "0/2 nodes are available: 2 Insufficient cpu. preemption: \
         0/2 nodes are available: 2 No preemption victims found for incoming pod."
    );
}

#[test]
fn taints_and_preferred_affinity_affect_the_score() {
    let hard = json!([{"key": "gpu", "effect": "NoSchedule"}]);
    let soft = json!([{"key": "old", "effect": "PreferNoSchedule"}]);
    let mut cluster = cluster(&[node("hard", "9", hard), node("soft", "9", soft), node("plain", "4", json!([]))]);
    let profile = Profile::default();
    let name_of = |cluster: &Cluster, index: NodeIndex| cluster.cache.nodes()[index].name.clone();

    let index = cluster.schedule(&pod("x", "1", json!({})), &profile).unwrap();
    assert_eq!(name_of(&cluster, index), "plain");
    let term = json!({"matchExpressions": [{"key": "name", "operator": "In", "values": ["hard"]}]});
    let preferred = json!([{"weight": 5, "preference": term}]);
    let spec = json!({
        "tolerations": [{"operator": "Exists"}],
        "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}},
    });
    let index = cluster.schedule(&pod("y", "1", spec), &profile).unwrap();
    assert_eq!(name_of(&cluster, index), "hard");

    let index = cluster.schedule(&pod("z", "5", json!({})), &profile).unwrap();
    assert_eq!(name_of(&cluster, index), "soft");
    let error = cluster.schedule(&pod("z", "10", json!({})), &profile).err().unwrap().error;
    assert!(
        error.to_string().ends_with("preemption: 0/3 nodes are available: 3 Preemption is not helpful for scheduling."),
        "{}",
        error.to_string()
    );
}

#[test]
fn a_percentage_limits_the_nodes_that_are_scored_and_all_get_their_turn() {
    let nodes: Vec<_> = (0..400).map(|number| node(&number.to_string(), "2", json!([]))).collect();
    let mut cluster = cluster(&nodes);
    let profile = Profile { percentage_to_score: 50, ..Profile::default() };
    let mut scored = Vec::new();
    for _ in 0..2 {
        let pod = pod("x", "1", json!({}));
        scored.extend(cluster.algorithm.find_and_score_nodes(&pod, (0, &profile), &cluster.cache).unwrap().nodes);
    }
    assert_eq!(scored, (0..400).collect::<Vec<_>>());
}

fn zoned(name: &str, zone: &str) -> Value {
    let mut node = node(name, "8", json!([]));
    node["metadata"]["labels"] = json!({"topology.kubernetes.io/zone": zone, "kubernetes.io/hostname": name});
    node
}

/// Schedules and assumes the pod. Returns the name of its node, or the message of the FitError.
fn run(cluster: &mut Cluster, pod: Arc<PodInfo>) -> Result<String, String> {
    match cluster.schedule(&pod, &Profile::default()) {
        Ok(index) => {
            let name = cluster.cache.nodes()[index].name.clone();
            cluster.cache.set_pod(pod, &name);
            Ok(name.into())
        }
        Err(failure) => Err(failure.error.to_string()),
    }
}

#[test]
fn hard_constraints_spread_pods_over_zones() {
    let mut cluster = cluster(&[zoned("a1", "a"), zoned("a2", "a"), zoned("b1", "b"), node("none", "8", json!([]))]);
    let spread = json!([{
        "maxSkew": 1,
        "topologyKey": "topology.kubernetes.io/zone",
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": "web"}},
    }]);
    let mut zones = [0, 0];
    for number in 0..6 {
        let name = run(&mut cluster, pod(&number.to_string(), "1", json!({"topologySpreadConstraints": spread})));
        zones[usize::from(name.unwrap().starts_with('b'))] += 1;
        assert!(zones[0] - zones[1] <= 1 && zones[1] - zones[0] <= 1, "{zones:?}");
    }
    // Zone b is full: a must not run ahead by more than one.
    let spec = json!({"containers": [{"resources": {"requests": {"cpu": "5"}}}]});
    let metadata = json!({"name": "filler", "namespace": "other", "labels": {"app": "web"}});
    cluster.cache.set_pod(pod_info(&json!({"metadata": metadata, "spec": spec})), &"b1".into());
    let small = |name: &str| pod(name, "1", json!({"topologySpreadConstraints": spread}));
    assert!(run(&mut cluster, small("x")).unwrap().starts_with('a'));
    let error = run(&mut cluster, small("y")).unwrap_err();
    let expected = "0/4 nodes are available: 1 Insufficient cpu, \
                    1 node(s) didn't match pod topology spread constraints (missing required label), \
                    2 node(s) didn't match pod topology spread constraints. ";
    assert!(error.starts_with(expected), "{error}");
}

#[test]
fn required_affinity_and_anti_affinity_filter_nodes() {
    let mut cluster = cluster(&[zoned("a1", "a"), zoned("a2", "a"), zoned("b1", "b")]);
    let term = |key: &str| {
        let terms = json!([{"topologyKey": key, "labelSelector": {"matchLabels": {"app": "web"}}}]);
        json!({"requiredDuringSchedulingIgnoredDuringExecution": terms})
    };
    let together = json!({"affinity": {"podAffinity": term("topology.kubernetes.io/zone")}});
    let apart = json!({"affinity": {"podAntiAffinity": term("kubernetes.io/hostname")}});
    // The first may go anywhere; it stays alone on its host.
    let first = run(&mut cluster, pod("1", "1", apart.clone())).unwrap();
    let second = run(&mut cluster, pod("2", "1", together.clone()));
    if first == "b1" {
        assert_eq!(
            second.unwrap_err(),
            "0/3 nodes are available: 1 node(s) didn't satisfy existing pods anti-affinity rules, \
             2 node(s) didn't match pod affinity rules. preemption: \
             0/3 nodes are available: 1 No preemption victims found for incoming pod, \
             2 Preemption is not helpful for scheduling."
        );
    } else {
        let second = second.unwrap();
        assert!(second.starts_with('a') && second != first);
        assert_eq!(run(&mut cluster, pod("3", "1", apart.clone())).unwrap(), "b1");
        let error = run(&mut cluster, pod("4", "1", apart)).unwrap_err();
        assert!(error.contains("3 node(s) didn't match pod anti-affinity rules"), "{error}");
    }
}

#[test]
fn preemption_chooses_the_victims_with_the_lowest_priority() {
    let mut cluster = cluster(&[node("a", "2", json!([])), node("b", "2", json!([]))]);
    let placed = |name: &str, priority: i64| pod(name, "1", json!({"priority": priority}));
    for (name, priority, node) in [("a1", 5, "a"), ("a2", 1, "a"), ("b1", 3, "b"), ("b2", 2, "b")] {
        cluster.cache.set_pod(placed(name, priority), &node.into());
    }
    let profile = Profile::default();
    let victims = |cluster: &mut Cluster, pod: &PodInfo| {
        let failure = cluster.schedule(pod, &profile).err().unwrap();
        let Nomination::Preempt(candidate) = failure.nomination else { return None };
        Some(candidate.victims.iter().map(|pod| pod.key().name.to_string()).collect::<Vec<_>>())
    };
    assert_eq!(victims(&mut cluster, &placed("x", 9)), Some(vec!["a2".to_owned()]));
    assert_eq!(victims(&mut cluster, &placed("x", 1)), None);

    // With a disruption budget, the only victim that does not violate it is preferred.
    let budget = json!({
        "metadata": {"name": "x", "namespace": "a"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}},
        "status": {"disruptionsAllowed": 0, "disruptedPods": {"b2": "2026-01-01T00:00:00Z"}},
    });
    cluster.cache.disruption_budgets.update(&Delta { old: None, new: Some(decode(&budget)) });
    assert_eq!(victims(&mut cluster, &placed("x", 9)), Some(vec!["b2".to_owned()]));

    // Resources that are held for a nominated pod are available only to pods of higher priority.
    cluster.cache.remove_pod(&key("a2"));
    cluster.cache.nominate(NominatedPod { node_name: "a".into(), pod: placed("x", 9) });
    assert!(cluster.schedule(&placed("y", 4), &profile).is_err());
    assert!(cluster.schedule(&placed("z", 10), &profile).is_ok());
}

#[test]
fn a_victim_releases_all_its_exclusive_claims() {
    let mut cluster = cluster(&[node("a", "2", json!([]))]);
    for name in ["x", "y"] {
        let metadata = json!({"namespace": "a", "name": name, "annotations": {"pv.kubernetes.io/bind-completed": ""}});
        let claim = json!({"metadata": metadata, "spec": {"volumeName": name, "accessModes": ["ReadWriteOncePod"]}});
        cluster.cache.update_claim(&Delta { old: None, new: Some(decode(&claim)) });
        cluster
            .cache
            .storage
            .volumes
            .update(&Delta { old: None, new: Some(decode(&json!({"metadata": {"name": name}}))) });
    }
    let volumes = ["x", "y"].map(|name| json!({"persistentVolumeClaim": {"claimName": name}}));
    cluster.cache.set_pod(pod("user", "1", json!({"volumes": volumes})), &"a".into());
    let preemptor = pod("p", "1", json!({"volumes": volumes, "priority": 1}));
    assert!(matches!(
        cluster.schedule(&preemptor, &Profile::default()).unwrap_err().nomination,
        Nomination::Preempt(_)
    ));
}

#[test]
fn a_later_preemptor_sees_the_changes_of_victims_and_budgets() {
    let mut cluster = cluster(&[node("a", "1", json!([])), node("b", "1", json!([]))]);
    let start = |cluster: &mut Cluster, name: &str, year: u32| {
        let mut pod = Arc::unwrap_or_clone(pod(name, "1", json!({})).object.clone());
        pod.status =
            Arc::unwrap_or_clone(decode::<Pod>(&json!({"status": {"startTime": format!("{year}-01-01T00:00:00Z")}})))
                .status;
        cluster.cache.set_pod(PodParser::default().parse(pod.into()), &name.into());
    };
    let chosen =
        |cluster: &mut Cluster| match cluster.schedule(&pod("p", "1", json!({"priority": 1})), &Profile::default()) {
            Err(Unschedulable { nomination: Nomination::Preempt(candidate), .. }) => candidate.node,
            other => panic!("{other:?}"),
        };
    start(&mut cluster, "a", 2021);
    start(&mut cluster, "b", 2020);
    assert_eq!(chosen(&mut cluster), 0);
    start(&mut cluster, "b", 2022);
    assert_eq!(chosen(&mut cluster), 1);
    let budget = json!({
        "metadata": {"name": "x", "namespace": "a"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}},
        "status": {"disruptedPods": {"a": "2026-01-01T00:00:00Z"}},
    });
    cluster.cache.disruption_budgets.update(&Delta { old: None, new: Some(decode(&budget)) });
    assert_eq!(chosen(&mut cluster), 0);
}

#[test]
fn pods_whose_requests_saturate_the_sum_leave_the_usage_correct() {
    let mut cluster = cluster(&[node("a", "2", json!([]))]);
    let profile = Profile::default();
    // The API server accepts any amount, and a pod with `nodeName` is not checked against its node.
    for (name, cpu) in [("small", "1"), ("huge", "8E"), ("huger", "9E")] {
        cluster.cache.set_pod(pod(name, cpu, json!({})), &"a".into());
    }
    // Preemption subtracts all three pods from the saturated sum.
    let unschedulable = cluster.schedule(&pod("x", "1", json!({"priority": 1})), &profile).unwrap_err();
    let message = "0/1 nodes are available: 1 Insufficient cpu. \
                   preemption: found a potential placement for pod on node a, preempting 2 victims";
    assert_eq!(unschedulable.error.to_string(), message);
    assert!(matches!(unschedulable.nomination, Nomination::Preempt(candidate) if candidate.victims.len() == 2));

    cluster.cache.remove_pod(&key("huge"));
    assert!(cluster.schedule(&pod("x", "1", json!({})), &profile).is_err());
    cluster.cache.remove_pod(&key("huger"));
    assert_eq!(cluster.cache.nodes()[0].usage.requested.cpu, 1000);
}

#[test]
fn an_image_volume_scores_like_the_image_of_a_container() {
    let mut with_image = node("b", "2", json!([]));
    with_image["status"]["images"] = json!([{"names": ["data:1"], "sizeBytes": 1 << 30}]);
    let mut cluster = cluster(&[node("a", "2", json!([])), with_image]);
    let mut scores = |spec: Value| {
        let pod = pod_info(&json!({"spec": spec}));
        cluster.algorithm.find_and_score_nodes(&pod, (0, &Profile::default()), &cluster.cache).ok().unwrap().scores
    };
    let as_volume =
        scores(json!({"containers": [{"image": "app:1"}], "volumes": [{"image": {"reference": "data:1"}}]}));
    let as_container = scores(json!({"containers": [{"image": "app:1"}, {"image": "data:1"}]}));
    assert_eq!(as_volume[0].abs_diff(as_volume[1]), as_container[0].abs_diff(as_container[1]));
}

#[test]
fn a_node_with_huge_capacity_and_images_is_scored() {
    let mut huge = node("b", "8E", json!([]));
    huge["status"]["images"] = json!([{"names": ["app:1"], "sizeBytes": i64::MAX}]);
    let mut cluster = cluster(&[node("a", "2", json!([])), huge]);
    let container = json!({"image": "app:1", "resources": {"requests": {"cpu": "100m"}}});
    let pod = pod_info(&json!({"spec": {"containers": vec![container; 3]}}));
    assert_eq!(cluster.schedule(&pod, &Profile::default()).unwrap(), 1);
}
