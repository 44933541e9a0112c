//! A fake scheduler and kubelet for all nodes, controlled by pod annotations. `fake/exit` terminates the containers
//! with that code, `fake/ready: "false"` keeps the pod unready, and `fake/stay` makes its termination take ten seconds.

use std::time::Duration;

use api_client::resource::{NODES, PODS};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use crate::{api::Api, stage::now};

/// The duration of each step in a pod's lifecycle.
const STEP: Duration = Duration::from_secs(1);

pub async fn run(api: Api) {
    let mut seen = 0;
    loop {
        seen = api.changed(seen).await;
        tokio::time::sleep(STEP).await;
        for pod in api.list(&PODS) {
            sync(&api, &pod);
        }
    }
}

fn sync(api: &Api, pod: &Object) {
    let name = pod.name();
    if pod.is_deleted() {
        let deleted = schema::time::parse(pod.text("/metadata/deletionTimestamp")).expect("a time");
        if pod.annotation("fake/stay").is_some() && (now() - deleted).whole_seconds() < 10 {
            // This write makes the loop check the pod again.
            api.change(&PODS, name, |pod| pod["status"]["turns"] = (pod.int("/status/turns").unwrap_or(0) + 1).into());
            return;
        }
        if pod.items("/metadata/finalizers").is_empty() {
            api.delete_in(pod.namespace(), &PODS, name, &json!({"gracePeriodSeconds": 0}));
        } else if !is_terminal(pod) {
            api.change(&PODS, name, |pod| finish(pod, 137));
        }
        return;
    }
    if pod.text("/spec/nodeName").is_empty() {
        if let Some(node) = node_for(api, pod) {
            api.change(&PODS, name, |pod| pod["spec"]["nodeName"] = node.into());
        }
        return;
    }
    match (pod.text("/status/phase"), pod.annotation("fake/exit")) {
        ("Pending", _) => api.change(&PODS, name, start),
        ("Running", Some(code)) => {
            let code = code.parse().expect("a code");
            api.change(&PODS, name, |pod| finish(pod, code));
        }
        ("Running", None) if pod.is_condition_true("Ready") != wants_ready(pod) => api.change(&PODS, name, start),
        _ => {}
    }
}

fn is_terminal(pod: &Object) -> bool {
    matches!(pod.text("/status/phase"), "Succeeded" | "Failed")
}

fn wants_ready(pod: &Object) -> bool {
    pod.annotation("fake/ready") != Some("false")
}

fn node_for(api: &Api, pod: &Object) -> Option<String> {
    let wanted = pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        .pointer("/nodeSelectorTerms/0/matchFields/0/values/0");
    match wanted {
        Some(node) => Some(node.as_str()?.to_owned()),
        None => Some(api.list(&NODES).first().map_or("n1".to_owned(), |node| node.name().to_owned())),
    }
}

fn start(pod: &mut Object) {
    let time = schema::time::format(now());
    let ready = if wants_ready(pod) { "True" } else { "False" };
    let containers = pod.items("/spec/containers").iter().map(|container| {
        let state = json!({"running": {"startedAt": time}});
        json!({"name": container["name"], "restartCount": 0, "ready": ready == "True", "state": state})
    });
    let containers: Vec<Value> = containers.collect();
    pod["status"] = json!({
        "phase": "Running",
        "startTime": time,
        "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": time}],
        "containerStatuses": containers,
    });
}

fn finish(pod: &mut Object, code: i64) {
    let time = schema::time::format(now());
    pod["status"]["phase"] = if code == 0 { "Succeeded" } else { "Failed" }.into();
    pod["status"]["conditions"] = json!([{"type": "Ready", "status": "False", "lastTransitionTime": time}]);
    for container in pod["status"]["containerStatuses"].as_array_mut().into_iter().flatten() {
        container["ready"] = false.into();
        container["state"] = json!({"terminated": {"exitCode": code, "finishedAt": time}});
    }
}
