//! Measures the CPU time of a scheduling cycle, without an API server:
//!
//! ```text
//! cargo run --release -p scheduler --example speed -- [NODES] [PODS]
//! ```

use std::{sync::Arc, time::Duration};

use api_types::{Decoder, Json, core::Pod};
use scheduler::WhatIf;
use serde_json::{Value, json};

/// The size of a group of pods. The groups take turns, and each has a label and an image of its own.
const REPLICAS: usize = 30;
const HOST: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

fn main() {
    let mut arguments = std::env::args().skip(1).map(|argument| argument.parse::<usize>().expect("a number"));
    let nodes = arguments.next().unwrap_or(5000);
    let pods = arguments.next().unwrap_or(20_000);
    println!("{nodes} nodes, {pods} pods in groups of {REPLICAS}");
    let cases: [(&str, fn(usize) -> Value); 5] = [
        ("plain", |_| json!({})),
        ("services", |_| json!({})),
        ("spread", |group| {
            let mut constraint = term(ZONE, group);
            constraint["maxSkew"] = 1.into();
            json!({"topologySpreadConstraints": [constraint]})
        }),
        ("affinity", |group| json!({"affinity": {"podAffinity": {REQUIRED: [term(ZONE, group)]}}})),
        ("anti-affinity", |group| json!({"affinity": {"podAntiAffinity": {REQUIRED: [term(HOST, group)]}}})),
    ];
    for (name, spec) in cases {
        run(name, nodes, pods, name == "services", spec);
    }
}

fn term(key: &str, group: usize) -> Value {
    json!({"topologyKey": key, "labelSelector": {"matchLabels": {"group": group.to_string()}}})
}

/// The CPU time of this thread, which does not count the time in which others have the processor.
fn cpu_time() -> Duration {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux's scheduler statistics");
    Duration::from_nanos(statistics.split(' ').next().and_then(|time| time.parse().ok()).expect("a number"))
}

/// Equal strings and subtrees are shared, as in an informer.
fn decode<K: Json + Default>(decoder: &mut Decoder, object: &Value) -> Arc<K> {
    Arc::new(decoder.decode(object.to_string().as_bytes()).expect("a valid object"))
}

fn run(name: &str, nodes: usize, pods: usize, with_services: bool, spec: fn(usize) -> Value) {
    let groups = pods.div_ceil(REPLICAS);
    let mut cluster = WhatIf::default();
    let mut decoder = Decoder::default();
    for number in 0..nodes {
        let labels = json!({
            HOST: format!("node-{number}"),
            ZONE: format!("zone-{}", number % 3),
        });
        cluster.insert_node(decode(
            &mut decoder,
            &json!({
                "metadata": {"name": format!("node-{number}"), "labels": labels},
                "status": {"allocatable": {"cpu": "32", "memory": "128Gi", "pods": "110"}},
            }),
        ));
    }
    for group in (0..groups).filter(|_| with_services) {
        let metadata = json!({"name": format!("group-{group}"), "namespace": "default"});
        let service = json!({"metadata": metadata, "spec": {"selector": {"group": group.to_string()}}});
        cluster.insert_service(decode(&mut decoder, &service));
    }
    let objects: Vec<Arc<Pod>> = (0..pods)
        .map(|number| {
            let group = number % groups;
            let requests = json!({"cpu": format!("{}m", 100 + group % 7), "memory": "200Mi"});
            let mut pod = json!({"metadata": {
                "name": format!("pod-{number}"),
                "namespace": "default",
                "uid": number.to_string(),
                "labels": {"group": group.to_string(), "kind": "x"},
            }, "spec": spec(group)});
            let image = format!("app-{group}:1");
            pod["spec"]["containers"] = json!([{"name": "a", "image": image, "resources": {"requests": requests}}]);
            decode(&mut decoder, &pod)
        })
        .collect();
    let start = cpu_time();
    let mut unschedulable = 0;
    for pod in objects {
        unschedulable += usize::from(cluster.schedule(pod).is_err());
    }
    let micros = (cpu_time() - start).as_secs_f64() * 1e6 / pods as f64;
    println!(
        "{name:20} {micros:7.1} µs for each pod{}",
        if unschedulable > 0 { format!(", {unschedulable} without a node") } else { String::new() }
    );
}
