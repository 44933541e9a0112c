//! The pods API of a kubelet that runs pods.

#[allow(clippy::all, dead_code, reason = "generated")]
mod api {
    tonic::include_proto!("pods/v1alpha1");
}

use schema::ObjectExt;

use super::{Api, FIRST, ROOT, create, pod, uid};
use api::{EventType, pods_client::PodsClient};

/// Protobuf has strings as they are.
fn has(message: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(message).contains(text)
}

pub async fn an_agent_follows_a_pod_to_its_end(api: &Api) {
    let mut client = PodsClient::connect(format!("unix://{ROOT}/kubelet/pods-api/pods-api.sock")).await.unwrap();
    let mut events = client.watch_pods(api::WatchPodsRequest {}).await.unwrap().into_inner();
    create(api, "followed", serde_json::json!({}));
    let running = pod(api, "followed", |pod| pod.is_condition_true("Ready")).await;
    let found = client.get_pod(api::GetPodRequest { pod_uid: uid("followed") }).await.unwrap().into_inner();
    assert!(has(&found.pod, running.text(&format!("{FIRST}/containerID"))));

    api.delete("pods", "followed");
    let mut seen = Vec::new();
    while seen.last() != Some(&EventType::Deleted) {
        let event = events.message().await.unwrap().unwrap();
        seen.extend(has(&event.pod, &uid("followed")).then(|| event.r#type()));
    }
    seen.dedup();
    assert_eq!(seen, [EventType::Added, EventType::Modified, EventType::Deleted]);
}
