//! The memory of decoded pods, counted by the allocator.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use api_types::{Decoder, core::Pod};
use serde_json::{Value, json};

struct Counting;

static LIVE_BYTES: AtomicUsize = AtomicUsize::new(0);
#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: all calls are passed on to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        LIVE_BYTES.fetch_add(layout.size(), Relaxed);
        // SAFETY: the caller's guarantees are the same.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        LIVE_BYTES.fetch_sub(layout.size(), Relaxed);
        // SAFETY: the caller's guarantees are the same.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// A running replica of one of 20 Deployments, with all that admission and the kubelet make unique to it.
fn replica(number: usize) -> Value {
    let app = format!("app-{}", number % 20);
    let token = format!("kube-api-access-{number:05}");
    let ip = format!("10.244.{}.{}", number / 250, number % 250);
    let time = 1_800_000_000 + number as i64;
    let time = schema::time::format(schema::time::Time::from_unix_timestamp(time).unwrap());
    let mount = json!({"name": token, "readOnly": true, "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount"});
    let env: Value = (0..8).map(|index| json!({"name": format!("SETTING_{index}"), "value": app})).collect();
    let types = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"];
    json!({
        "metadata": {
            "name": format!("{app}-5d8f7c9b4d-{number:05}"), "namespace": "default", "uid": format!("{number:036}"),
            "resourceVersion": number.to_string(), "creationTimestamp": time, "labels": {"app": app},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": app, "uid": app}],
        },
        "spec": {
            "containers": [{
                "name": "app", "image": "example.test/app:1", "env": env, "volumeMounts": [mount],
                "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}},
            }],
            "volumes": [{"name": token, "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}}],
            "nodeName": format!("node-{}", number % 100),
        },
        "status": {
            "phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}], "startTime": time,
            "conditions": types.map(|type_| json!({"type": type_, "status": "True", "lastTransitionTime": time})),
            "containerStatuses": [{
                "name": "app", "image": "example.test/app:1", "containerID": format!("containerd://{number:064}"),
                "state": {"running": {"startedAt": time}}, "volumeMounts": [mount],
            }],
        },
    })
}

#[test]
fn a_running_replica_takes_less_than_3_kb() {
    const PODS: usize = 5000;
    let before = LIVE_BYTES.load(Relaxed);
    let mut decoder = Decoder::default();
    let decode = |number: usize| Arc::new(decoder.decode(replica(number).to_string().as_bytes()).unwrap());
    let pods: Vec<Arc<Pod>> = (0..PODS).map(decode).collect();
    let bytes = (LIVE_BYTES.load(Relaxed) - before) / pods.len();
    println!("{bytes} bytes for each pod");
    assert!(bytes < 3000);
}
