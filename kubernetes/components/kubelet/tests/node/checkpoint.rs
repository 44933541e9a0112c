//! `/checkpoint`. containerd 1.x cannot checkpoint, so a proxy in front of it plays a runtime that can.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, sync::Arc};

use api_client::BoxError;
use http::{Method, Request};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use tokio::{net::UnixListener, sync::watch};
use tonic::{Status, body::Body, server::Grpc, transport::Endpoint};
use tonic_prost::ProstCodec;
use tower::ServiceExt;

use super::{ENDPOINT, Kubelet};

pub const PROXY: &str = "/run/checkpointing.sock";

#[derive(prost::Message)]
struct CheckpointRequest {
    #[prost(string, tag = "1")]
    container_id: String,
    #[prost(string, tag = "2")]
    location: String,
    #[prost(int64, tag = "3")]
    timeout: i64,
}

/// Passes everything on to containerd, except checkpoints while `requests` is set.
#[derive(Clone, Default)]
pub struct Proxy {
    requests: Arc<Mutex<Option<Vec<CheckpointRequest>>>>,
    /// While it is true, each request for a new sandbox waits, as a receiver.
    pub holds_sandboxes: watch::Sender<bool>,
}

impl Proxy {
    pub fn start() -> Self {
        let proxy = Self::default();
        let listener = UnixListener::bind(PROXY).unwrap();
        let serving = proxy.clone();
        let containerd = Endpoint::from_static(ENDPOINT).connect_lazy();
        let service = service_fn(move |request: Request<Incoming>| {
            let requests = serving.requests.clone();
            let containerd = containerd.clone();
            let holds_sandboxes = serving.holds_sandboxes.clone();
            async move {
                if request.uri().path().ends_with("/RunPodSandbox") {
                    holds_sandboxes.subscribe().wait_for(|holds| !holds).await?;
                }
                if !request.uri().path().ends_with("/CheckpointContainer") || requests.lock().is_none() {
                    return Ok::<_, BoxError>(containerd.oneshot(request.map(Body::new)).await?);
                }
                let save = tower::service_fn(move |request: tonic::Request<CheckpointRequest>| {
                    fs::write(&request.get_ref().location, "memory").unwrap();
                    requests.lock().get_or_insert_default().push(request.into_inner());
                    std::future::ready(Ok::<_, Status>(tonic::Response::new(())))
                });
                Ok(Grpc::new(ProstCodec::<(), CheckpointRequest>::default()).unary(save, request).await)
            }
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), service.clone()));
            }
        });
        proxy
    }
}

/// The kubelet uses the proxy, and runs the pod `idle-test`.
pub async fn a_container_is_checkpointed(kubelet: &Kubelet, proxy: &Proxy) {
    let post = async |rest: &str| kubelet.text(Method::POST, &format!("/checkpoint/default/{rest}")).await;
    assert_eq!(post("other/c").await, (404, "pod does not exist".into()));
    assert_eq!(post("idle-test/other").await, (404, "container other does not exist".into()));
    assert_eq!(post("idle-test/c?timeout=soon").await, (404, "cannot parse value of timeout parameter".into()));
    assert_eq!(post("idle-test/c?timeout=-1").await.0, 500);
    // Only containerd 2 with CRIU succeeds.
    let (code, text) = post("idle-test/c").await;
    let passed_on = code == 500 && text.starts_with("checkpointing of default/idle-test/c failed (rpc error: code = ");
    assert!(passed_on || code == 200, "{code} {text}");

    *proxy.requests.lock() = Some(Vec::new());
    let pods = kubelet.document("/pods").await.unwrap();
    let id = pods.text("/items/0/status/containerStatuses/0/containerID").trim_start_matches("containerd://");
    for (query, timeout) in [("", 120), ("?timeout=1", 120), ("?timeout=300", 300)] {
        let (code, text) = post(&format!("idle-test/c{query}")).await;
        assert_eq!(code, 200, "{text}");
        let request = proxy.requests.lock().as_mut().unwrap().pop().unwrap();
        assert_eq!((request.container_id.as_str(), request.timeout), (id, timeout));
        assert_eq!(serde_json::from_str::<Object>(&text).unwrap(), serde_json::json!({"items": [request.location]}));
        assert!(request.location.starts_with("/var/lib/kubelet/checkpoints/checkpoint-idle-test_default-c-20"));
        let directory = Path::new(&request.location).parent().unwrap();
        assert_eq!(directory.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }
}
