//! The guarantees that the runner gives every controller.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use api_client::resource::{CONFIG_MAPS, PODS, REPLICA_SETS, SERVICE_CIDRS};
use http::Method;
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{
    api::status,
    stage::{Stage, play},
};

fn create_set(stage: &Stage, replicas: usize) {
    let template = json!({"metadata": {"labels": {"app": "x"}}, "spec": {"containers": [{"name": "c"}]}});
    let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": "x"}}, "template": template});
    stage.api.create(
        &REPLICA_SETS,
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "x"}, "spec": spec}),
    );
}

/// Intercepts the first `times` pod creations. Returns a counter of all pod creations.
fn on_pod_creation(
    stage: &Stage,
    times: usize,
    respond: impl Fn(&Value) -> (u16, Value) + Send + Sync + 'static,
) -> Arc<AtomicUsize> {
    let count = Arc::new(AtomicUsize::new(0));
    let shared = count.clone();
    stage.api.intercept(move |method, path, sent| {
        let is_creation = method == Method::POST && path.ends_with("/pods");
        (is_creation && shared.fetch_add(1, Ordering::Relaxed) < times).then(|| respond(sent))
    });
    count
}

#[test]
fn a_write_that_timed_out_but_was_stored_is_not_repeated() {
    play(&["replicaset-controller"], async |stage| {
        stage.wait(1).await;
        stage.api.set_lagging(&PODS, true);
        let api = stage.api.clone();
        on_pod_creation(stage, 1, move |pod| {
            api.create(&PODS, pod.clone());
            status(504, "Timeout", "timeout")
        });
        create_set(stage, 1);
        stage.wait(20).await;
        assert_eq!(stage.api.list(&PODS).len(), 1);
        stage.api.set_lagging(&PODS, false);
        stage.wait(10).await;
        assert_eq!(stage.get(&REPLICA_SETS, "x")["status"]["readyReplicas"], 1);
    });
}

#[test]
fn a_write_that_was_lost_is_repeated_without_waiting_for_a_bookmark() {
    play(&["replicaset-controller"], async |stage| {
        stage.wait(1).await;
        let api = stage.api.clone();
        on_pod_creation(stage, 1, move |_| {
            // The revision advances without a pod event.
            api.create(&CONFIG_MAPS, json!({"metadata": {"name": "other"}}));
            status(504, "Timeout", "timeout")
        });
        create_set(stage, 1);
        stage.wait(10).await;
        assert_eq!(stage.get(&REPLICA_SETS, "x")["status"]["readyReplicas"], 1);
    });
}

#[test]
fn retries_start_slowly_and_wait_as_long_as_the_server_requests() {
    play(&["replicaset-controller"], async |stage| {
        let tries = on_pod_creation(stage, usize::MAX, |_| {
            let (code, mut rejection) = status(429, "TooManyRequests", "busy");
            rejection["details"]["retryAfterSeconds"] = 30.into();
            (code, rejection)
        });
        create_set(stage, 100);
        stage.wait(20).await;
        // The first status update causes a second plan.
        assert!((1..=3).contains(&tries.load(Ordering::Relaxed)), "{tries:?}");
    });
}

#[test]
fn a_patch_does_not_hit_a_successor_of_the_same_name() {
    play(&["service-cidr-controller"], async |stage| {
        let cidr = json!({"metadata": {"name": "c"}, "spec": {"cidrs": ["10.0.0.0/24"]}});
        stage.api.refuse(|_, _, _| true);
        stage.api.create(&SERVICE_CIDRS, cidr.clone());
        stage.wait(2).await;
        stage.api.set_lagging(&SERVICE_CIDRS, true);
        stage.api.delete(&SERVICE_CIDRS, "c", &json!({}));
        stage.api.create(&SERVICE_CIDRS, cidr);
        stage.api.refuse(|_, _, _| false);
        stage.wait(20).await;
        assert!(stage.get(&SERVICE_CIDRS, "c").items("/metadata/finalizers").is_empty());
        stage.api.set_lagging(&SERVICE_CIDRS, false);
        stage.wait(5).await;
        assert!(stage.get(&SERVICE_CIDRS, "c").is_condition_true("Ready"));
    });
}

#[test]
fn a_burst_of_pod_events_causes_few_status_updates() {
    play(&["replicaset-controller"], async |stage| {
        create_set(stage, 100);
        stage.wait(10).await;
        let updates = Arc::new(AtomicUsize::new(0));
        let shared = updates.clone();
        stage.api.intercept(move |method, _, _| {
            shared.fetch_add(usize::from(method == Method::PUT), Ordering::Relaxed);
            None
        });
        for pod in stage.api.list(&PODS) {
            stage.api.change(&PODS, pod.name(), |pod| {
                pod["metadata"]["annotations"] = json!({"fake/ready": "false"});
                pod["status"]["conditions"][0]["status"] = "False".into();
            });
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        stage.wait(2).await;
        assert_eq!(stage.get(&REPLICA_SETS, "x").int("/status/readyReplicas"), None);
        assert!(updates.load(Ordering::Relaxed) <= 10, "{updates:?}");
    });
}
