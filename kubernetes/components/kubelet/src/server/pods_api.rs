//! The pods API, through which the node's agents read and watch its pods without the API server.

#[allow(clippy::all, reason = "generated")]
mod api {
    tonic::include_proto!("pods/v1alpha1");
}

use std::sync::Arc;

use api_types::{Json, core::Pod};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::sync::broadcast;
use tokio_stream::wrappers::BroadcastStream;
use tonic::{Request, Response, Status, service::Routes};

use crate::{
    Options, devices,
    paths::pods_api_socket,
    pod_feed::{Change, PodFeed, Pods},
};
use api::{EventType, WatchPodsEvent, pods_server::PodsServer};

/// Runs until the caller drops the future, unless the feature is off.
pub async fn serve(options: &Options, feed: Arc<PodFeed>) {
    if options.is_enabled("PodsAPI") {
        let routes = Routes::new(PodsServer::new(Service(feed)));
        devices::socket::serve_privately(&pods_api_socket(options), routes).await;
    }
}

struct Service(Arc<PodFeed>);

impl Service {
    fn subscribe(&self) -> Result<(Pods, broadcast::Receiver<Change>), Status> {
        self.0.subscribe().ok_or_else(|| Status::failed_precondition("Kubelet is initializing"))
    }
}

#[tonic::async_trait]
impl api::pods_server::Pods for Service {
    type WatchPodsStream = BoxStream<'static, Result<WatchPodsEvent, Status>>;

    async fn watch_pods(&self, _: Request<api::WatchPodsRequest>) -> Result<Response<Self::WatchPodsStream>, Status> {
        let (pods, changes) = self.subscribe()?;
        let synced = WatchPodsEvent { r#type: EventType::InitialSyncComplete.into(), pod: Vec::new() };
        let initial = pods.into_values().map(Change::Added).map(event).chain([synced]).map(Ok);
        // An error ends the stream, so a client never misses a change unknowingly.
        let later = BroadcastStream::new(changes)
            .map(|change| change.map(event).map_err(|_| Status::resource_exhausted("the watch has fallen behind")));
        Ok(Response::new(stream::iter(initial).chain(later).boxed()))
    }

    async fn list_pods(&self, _: Request<api::ListPodsRequest>) -> Result<Response<api::ListPodsResponse>, Status> {
        let (pods, _) = self.subscribe()?;
        Ok(Response::new(api::ListPodsResponse { pods: pods.values().map(|pod| encode(pod)).collect() }))
    }

    async fn get_pod(&self, request: Request<api::GetPodRequest>) -> Result<Response<api::GetPodResponse>, Status> {
        let uid = request.into_inner().pod_uid;
        let (pods, _) = self.subscribe()?;
        let pod = pods.get(&uid).ok_or_else(|| Status::not_found(format!("pod with UID {uid} not found")))?;
        Ok(Response::new(api::GetPodResponse { pod: encode(pod) }))
    }
}

fn event(change: Change) -> WatchPodsEvent {
    let (type_, pod) = match change {
        Change::Added(pod) => (EventType::Added, pod),
        Change::Modified(pod) => (EventType::Modified, pod),
        Change::Deleted(pod) => (EventType::Deleted, pod),
    };
    WatchPodsEvent { r#type: type_.into(), pod: encode(&pod) }
}

/// The pod's message alone: an item of a list without the key and the length that precede it.
fn encode(pod: &Pod) -> Vec<u8> {
    let kind = schema::builtin("core/v1.Pod").expect("Pod is a built-in type");
    let item = schema::codec::encode_protobuf_item(&pod.to_json(), &kind);
    let mut message = item.as_slice();
    prost::encoding::decode_key(&mut message).expect("an item begins with a key");
    prost::decode_length_delimiter(&mut message).expect("a length follows the key");
    message.to_vec()
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::PermissionsExt, pin::pin};

    use schema::{Encoding, Object, ObjectExt, Strictness};
    use serde_json::json;
    use tonic::Code;

    use super::{api::pods_server::Pods as _, *};
    use crate::{pod_feed::BACKLOG, spec::fixture, status_cache::StatusCache};

    fn ready_pod(uid: &str) -> Pod {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        fixture(json!({"metadata": {"name": "p".repeat(200), "uid": uid}, "status": status}))
    }

    fn decode(message: &[u8]) -> Object {
        let body = schema::codec::encode_protobuf_unknown("v1", "Pod", message);
        let kind = schema::builtin("core/v1.Pod").unwrap();
        schema::decode(&body, &kind, Encoding::Protobuf, Strictness::Warn).unwrap().object
    }

    #[tokio::test]
    async fn a_client_lists_gets_and_watches_on_a_private_socket() {
        let root = tempfile::tempdir().unwrap();
        let options = Options { root_dir: root.path().into(), ..Options::default() };
        let cache = StatusCache::default();
        let mut server = pin!(serve(&options, cache.feed.clone()));
        assert!(futures::poll!(&mut server).is_pending());
        let socket = pods_api_socket(&options);
        assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let calls = async {
            let mut client =
                api::pods_client::PodsClient::connect(format!("unix://{}", socket.display())).await.unwrap();
            assert_eq!(client.list_pods(api::ListPodsRequest {}).await.unwrap_err().code(), Code::FailedPrecondition);
            cache.feed.add_unverified(&ready_pod("b"));
            cache.set(&ready_pod("a"));
            cache.feed.set_complete();
            let listed = client.list_pods(api::ListPodsRequest {}).await.unwrap().into_inner().pods;
            let get = |uid: &str| api::GetPodRequest { pod_uid: uid.into() };
            assert_eq!(client.get_pod(get("b")).await.unwrap().into_inner().pod, listed[1]);
            assert_eq!(client.get_pod(get("c")).await.unwrap_err().code(), Code::NotFound);

            let mut events = client.watch_pods(api::WatchPodsRequest {}).await.unwrap().into_inner();
            cache.set(&ready_pod("a"));
            cache.set(&ready_pod("b"));
            cache.remove("a");
            for expected in [
                (EventType::Added, "a", true),
                (EventType::Added, "b", false),
                (EventType::InitialSyncComplete, "", false),
                (EventType::Modified, "b", true),
                (EventType::Deleted, "a", true),
            ] {
                let event = events.message().await.unwrap().unwrap();
                let pod = decode(&event.pod);
                assert_eq!((event.r#type(), pod.uid(), pod.is_condition_true("Ready")), expected);
            }
        };
        tokio::select! {
            () = server => panic!("the server has ended"),
            () = calls => {}
        }
    }

    #[tokio::test]
    async fn a_watch_that_falls_behind_fails() {
        let service = Service(Arc::default());
        service.0.set_complete();
        let events = service.watch_pods(Request::new(api::WatchPodsRequest {})).await.unwrap().into_inner();
        (0..=BACKLOG).for_each(|_| service.0.set(Arc::default()));
        assert_eq!(events.skip(1).next().await.unwrap().unwrap_err().code(), Code::ResourceExhausted);
    }

    #[tokio::test]
    async fn there_is_no_socket_while_the_gate_is_off() {
        let root = tempfile::tempdir().unwrap();
        let mut options = Options { root_dir: root.path().into(), ..Options::default() };
        options.document["featureGates"]["PodsAPI"] = false.into();
        serve(&options, Arc::default()).await;
        assert!(!pods_api_socket(&options).exists());
    }
}
