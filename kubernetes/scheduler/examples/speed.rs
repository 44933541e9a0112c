//! Measures scheduling cycles per second, without an API server:
//!
//! ```text
//! cargo run --release -p scheduler --example speed -- [NODES] [PODS]
//! ```

use std::{sync::Arc, time::Instant};

use api_types::{Decoder, Json, core::Pod};
use scheduler::WhatIf;
use serde_json::{Value, json};

const GROUPS: usize = 50;

fn main() {
    let mut arguments = std::env::args().skip(1).map(|argument| argument.parse::<usize>().expect("a number"));
    let nodes = arguments.next().unwrap_or(5000);
    let pods = arguments.next().unwrap_or(20_000);
    println!("{nodes} nodes, {pods} pods in {GROUPS} groups");
    let own = |key: &str| json!([{"topologyKey": key, "labelSelector": {"matchLabels": {"kind": "x"}}}]);
    let spread = json!([{
        "maxSkew": 1,
        "topologyKey": "topology.kubernetes.io/zone",
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"kind": "x"}},
    }]);
    let near =
        json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": own("topology.kubernetes.io/zone")}});
    for (name, with_services, spec) in [
        ("plain", false, json!({})),
        ("of services", true, json!({})),
        ("spread over zones", false, json!({"topologySpreadConstraints": spread})),
        ("near each other", false, json!({"affinity": near})),
    ] {
        run(name, nodes, pods, with_services, &spec);
    }
}

/// Equal strings and subtrees are shared, as in an informer.
fn decode<K: Json + Default>(decoder: &mut Decoder, object: &Value) -> Arc<K> {
    Arc::new(decoder.decode(object.to_string().as_bytes()).expect("a valid object"))
}

fn run(name: &str, nodes: usize, pods: usize, with_services: bool, spec: &Value) {
    let (mut cluster, mut decoder) = (WhatIf::default(), Decoder::default());
    for number in 0..nodes {
        let labels = json!({
            "kubernetes.io/hostname": format!("node-{number}"),
            "topology.kubernetes.io/zone": format!("zone-{}", number % 3),
        });
        cluster.insert_node(decode(
            &mut decoder,
            &json!({
                "metadata": {"name": format!("node-{number}"), "labels": labels},
                "status": {"allocatable": {"cpu": "32", "memory": "128Gi", "pods": "110"}},
            }),
        ));
    }
    for group in (0..GROUPS).filter(|_| with_services) {
        let metadata = json!({"name": format!("group-{group}"), "namespace": "default"});
        let service = json!({"metadata": metadata, "spec": {"selector": {"group": group.to_string()}}});
        cluster.insert_service(decode(&mut decoder, &service));
    }
    let objects: Vec<Arc<Pod>> = (0..pods)
        .map(|number| {
            let group = number % GROUPS;
            let requests = json!({"cpu": format!("{}m", 100 + group), "memory": "200Mi"});
            let mut pod = json!({"metadata": {
                "name": format!("pod-{number}"),
                "namespace": "default",
                "uid": number.to_string(),
                "labels": {"group": group.to_string(), "kind": "x"},
            }, "spec": spec});
            pod["spec"]["containers"] = json!([{"name": "a", "image": "a", "resources": {"requests": requests}}]);
            decode(&mut decoder, &pod)
        })
        .collect();
    let start = Instant::now();
    let mut unschedulable = 0;
    for pod in objects {
        unschedulable += usize::from(cluster.schedule(pod).is_err());
    }
    let rate = pods as f64 / start.elapsed().as_secs_f64();
    println!(
        "{name:20} {rate:9.0} pods/s{}",
        if unschedulable > 0 { format!(", {unschedulable} without a node") } else { String::new() }
    );
}
