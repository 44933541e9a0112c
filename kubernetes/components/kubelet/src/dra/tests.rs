use std::{collections::HashMap, fs};

use api_client::{Body, BoxError, Service, body};
use futures::{StreamExt, stream::BoxStream};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};

use super::{
    api::{
        dra_plugin_server::{DraPlugin, DraPluginServer},
        dra_resource_health_server::{DraResourceHealth, DraResourceHealthServer},
    },
    *,
};
use crate::{plugins::Plugin, spec::fixture};

/// A driver whose behavior depends on the claim's name. It records its calls as `+claim` and `-claim`.
#[derive(Default)]
struct Driver {
    calls: watch::Sender<Vec<String>>,
    is_broken: Mutex<bool>,
    health: watch::Sender<Vec<api::DeviceHealth>>,
}

#[tonic::async_trait]
impl DraPlugin for Driver {
    async fn node_prepare_resources(
        &self,
        request: Request<api::NodePrepareResourcesRequest>,
    ) -> Result<Response<api::NodePrepareResourcesResponse>, Status> {
        let mut claims = HashMap::new();
        for api::Claim { mut uid, name, .. } in request.into_inner().claims {
            self.calls.send_modify(|calls| calls.push(format!("+{name}")));
            let device = |request: &str| api::Device {
                request_names: vec![request.into()],
                pool_name: "p".into(),
                device_name: request.into(),
                cdi_device_ids: vec![format!("x.io/gpu={name}-{request}")],
                share_id: None,
            };
            let mut result =
                api::NodePrepareResourceResponse { devices: vec![device("a"), device("b")], error: "".into() };
            match name.as_str() {
                "hangs" => std::future::pending().await,
                "skipped" => continue,
                "fails" => result.error = "no power".into(),
                "unknown" => uid = "other".into(),
                "nonsense" => result.devices[0].cdi_device_ids = vec!["$(reboot)".into()],
                _ => {}
            }
            claims.insert(uid, result);
        }
        Ok(Response::new(api::NodePrepareResourcesResponse { claims }))
    }

    async fn node_unprepare_resources(
        &self,
        request: Request<api::NodeUnprepareResourcesRequest>,
    ) -> Result<Response<api::NodeUnprepareResourcesResponse>, Status> {
        if *self.is_broken.lock() {
            return Err(Status::internal("broken"));
        }
        let claims = request.into_inner().claims.into_iter().map(|claim| {
            self.calls.send_modify(|calls| calls.push(format!("-{}", claim.name)));
            (claim.uid, api::NodeUnprepareResourceResponse::default())
        });
        Ok(Response::new(api::NodeUnprepareResourcesResponse { claims: claims.collect() }))
    }
}

#[tonic::async_trait]
impl DraResourceHealth for Driver {
    type NodeWatchResourcesStream = BoxStream<'static, Result<api::NodeWatchResourcesResponse, Status>>;

    async fn node_watch_resources(
        &self,
        _: Request<api::NodeWatchResourcesRequest>,
    ) -> Result<Response<Self::NodeWatchResourcesStream>, Status> {
        let mut reports = self.health.subscribe();
        reports.mark_changed();
        let stream = futures::stream::unfold(reports, |mut reports| async move {
            reports.changed().await.ok()?;
            let devices = reports.borrow_and_update().clone();
            Some((Ok(api::NodeWatchResourcesResponse { devices }), reports))
        });
        Ok(Response::new(stream.boxed()))
    }
}

/// An API server on which every claim is allocated from `x.io`, and reserved for the pods `1` and `2`. The node has one
/// slice, of the driver `gone.io`. The receiver gets the queries of deletions.
fn api_server() -> (Client, mpsc::UnboundedReceiver<String>) {
    let (deletions, receiver) = mpsc::unbounded_channel();
    let respond = move |request: http::Request<Body>| {
        let name = request.uri().path().rsplit('/').next().unwrap_or_default();
        if request.method() == http::Method::DELETE {
            let query = percent_encoding::percent_decode_str(request.uri().query().unwrap_or_default());
            deletions.send(query.decode_utf8_lossy().into_owned()).unwrap();
        }
        let allocation = json!({"devices": {"results": [{"driver": "x.io"}]}});
        let object = match name {
            "resourceslices" => json!({"metadata": {}, "items": [{"spec": {"driver": "gone.io"}}]}),
            _ => json!({
                "metadata": {"namespace": "n", "name": name, "uid": format!("uid-{name}")},
                "status": {"allocation": allocation, "reservedFor": [{"uid": "1"}, {"uid": "2"}]},
            }),
        };
        std::future::ready(Ok::<_, BoxError>(http::Response::new(body(object.to_string()))))
    };
    (Client::over(Service::new(tower::service_fn(respond))), receiver)
}

fn plugin(name: &str, directory: &Path) -> Plugin {
    Plugin { name: name.into(), endpoint: directory.join("dra.sock"), versions: vec!["v1.DRAPlugin".into()] }
}

struct Node {
    directory: TempDir,
    driver: Arc<Driver>,
    waker: PodWaker,
}

impl Node {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let driver = Arc::new(Driver::default());
        let listener = tokio::net::UnixListener::bind(directory.path().join("dra.sock")).unwrap();
        let server = tonic::transport::Server::builder()
            .add_service(DraPluginServer::from_arc(driver.clone()))
            .add_service(DraResourceHealthServer::from_arc(driver.clone()));
        tokio::spawn(server.serve_with_incoming(UnixListenerStream::new(listener)));
        Self { directory, driver, waker: PodWaker::default() }
    }

    /// A new kubelet, with which the driver has registered.
    async fn start(&self) -> Arc<ClaimManager> {
        let manager = ClaimManager::new(api_server().0, self.directory.path(), "node", self.waker.clone()).unwrap();
        manager.plugin_handler().register(&plugin("x.io", self.directory.path())).await.unwrap();
        manager
    }

    fn calls(&self) -> String {
        self.driver.calls.borrow().join(" ")
    }
}

/// Its first container has the whole claim, its second the request `b`, and its third nothing.
fn pod(uid: &str, claim: &str) -> Pod {
    let container = |claims: Value| json!({"resources": {"claims": claims}});
    let containers = [json!([{"name": "gpu"}]), json!([{"name": "gpu", "request": "b"}]), json!([])].map(container);
    let spec = json!({"containers": containers, "resourceClaims": [{"name": "gpu", "resourceClaimName": claim}]});
    fixture(json!({"metadata": {"namespace": "n", "name": "p", "uid": uid}, "spec": spec}))
}

async fn devices(manager: &ClaimManager, pod: &Pod, container: usize) -> String {
    manager.cdi_devices(pod, &pod.spec.containers[container]).await.unwrap().join(" ")
}

#[tokio::test]
async fn a_shared_claim_is_prepared_once_and_outlives_a_restart() {
    let node = Node::new();
    let first = pod("1", "c");
    let second = pod("2", "c");
    let manager = node.start().await;
    tokio::try_join!(manager.prepare(&first), manager.prepare(&second)).unwrap();
    assert!(matches!(manager.prepare(&pod("3", "c")).await, Err(Error::NotReserved { .. })));

    let manager = node.start().await;
    assert_eq!(devices(&manager, &first, 0).await, "x.io/gpu=c-a x.io/gpu=c-b");
    assert_eq!([devices(&manager, &first, 1).await, devices(&manager, &first, 2).await], ["x.io/gpu=c-b", ""]);
    let listed = manager.dynamic_resources(&first, &first.spec.containers[1]);
    assert_eq!((listed[0].claim_name.as_str(), listed[0].claim_resources[0].device_name.as_str()), ("c", "b"));
    manager.try_unprepare("1").await.unwrap();
    assert_eq!(node.calls(), "+c");

    // A new sandbox after a restart may follow a reboot.
    manager.prepare(&second).await.unwrap();
    *node.driver.is_broken.lock() = true;
    assert!(manager.try_unprepare("2").await.unwrap_err().to_string().starts_with("DRA driver x.io: NodeUnprepare"));
    *node.driver.is_broken.lock() = false;
    let manager = node.start().await;
    manager.unprepare_orphans(|_| false);
    manager.unprepare("2", |error| panic!("{error}")).await;
    assert_eq!(node.calls(), "+c +c -c");
    assert!(!node.start().await.is_used_by("2"));
}

#[tokio::test]
async fn a_faulty_driver_is_named_and_holds_up_only_its_claim() {
    let node = Node::new();
    let manager = node.start().await;
    let hanging = tokio::spawn({
        let manager = manager.clone();
        async move { manager.prepare(&pod("2", "hangs")).await }
    });
    node.driver.calls.subscribe().wait_for(|calls| !calls.is_empty()).await.unwrap();
    for (claim, cause) in [
        ("fails", "failed for ResourceClaim fails: no power"),
        ("skipped", "skipped ResourceClaim skipped"),
        ("unknown", "returned a result for the unknown claim UID \"other\""),
        ("nonsense", "returned \"$(reboot)\", which is not the name of a CDI device"),
    ] {
        let error = manager.prepare(&pod("1", claim)).await.unwrap_err();
        assert_eq!(error.to_string(), format!("DRA driver x.io: NodePrepareResources {cause}"));
    }
    manager.prepare(&pod("1", "good")).await.unwrap();
    tokio::time::pause();
    let error = hanging.await.unwrap().unwrap_err();
    assert_eq!(error.to_string(), "DRA driver x.io: NodePrepareResources did not return within 45 s");
    // The driver may have done a part of its work.
    assert!(manager.is_used_by("2"));
}

#[tokio::test]
async fn upstreams_checkpoint_is_read_and_a_damaged_one_is_set_aside() {
    let node = Node::new();
    let pod = pod("1", "c");
    let path = node.directory.path().join(checkpoint::FILE_NAME);
    let data = r#"{"kind":"DRACheckpoint","apiVersion":"checkpoint.dra.kubelet.k8s.io/v1","ClaimInfoStateList":[{"ClaimUID":"uid-c","ClaimName":"c","Namespace":"n","PodUIDs":{"1":{}},"DriverState":{"x.io":{"Devices":[{"PoolName":"p","DeviceName":"d","ShareID":null,"RequestNames":null,"CDIDeviceIDs":["x.io/gpu=old"]}]}}}]}"#;
    fs::write(&path, json!({"Data": data, "Checksum": 1_802_821_717_u32}).to_string()).unwrap();
    assert_eq!(devices(&*node.start().await, &pod, 1).await, "x.io/gpu=old");

    fs::write(&path, json!({"Data": data, "Checksum": 1}).to_string()).unwrap();
    assert_eq!(devices(&*node.start().await, &pod, 1).await, "x.io/gpu=c-b");
    assert!(path.with_extension("damaged").exists());
}

#[tokio::test]
async fn health_reaches_the_pods_of_the_driver_and_expires() {
    let node = Node::new();
    let pod = pod("1", "c");
    let manager = node.start().await;
    manager.prepare(&pod).await.unwrap();
    let health = || manager.resource_statuses(&pod, &pod.spec.containers[1])[0].resources[0].clone();
    assert_eq!(manager.resource_statuses(&pod, &pod.spec.containers[1])[0].name, "claim:gpu/b");
    assert_eq!(health().health, "Unknown");
    node.driver.health.send_replace(vec![api::DeviceHealth {
        device: Some(api::DeviceIdentifier { pool_name: "p".into(), device_name: "b".into() }),
        health: api::HealthStatus::Unhealthy.into(),
        health_check_timeout_seconds: 3600,
        message: "é".repeat(1000),
    }]);
    assert!(node.waker.next().await.contains("1"));
    assert_eq!((health().health.as_str(), health().message.unwrap().len()), ("Unhealthy", 1023));
    tokio::time::pause();
    node.waker.next().await;
    assert_eq!(health().health, "Unknown");
}

#[tokio::test]
async fn health_is_read_in_the_version_that_the_driver_offers() {
    let node = Node::new();
    let mut plugin = plugin("x.io", node.directory.path());
    Instance::new(&plugin).unwrap().open_health_stream().await.unwrap();
    plugin.versions.push("v1.DRAResourceHealth".into());
    // This driver serves only v1alpha1.
    let status = Instance::new(&plugin).unwrap().open_health_stream().await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unimplemented);
}

#[tokio::test(start_paused = true)]
async fn the_slices_of_drivers_that_stay_away_are_deleted() {
    let directory = TempDir::new().unwrap();
    let (client, mut deletions) = api_server();
    let manager = ClaimManager::new(client, directory.path(), "node", PodWaker::default()).unwrap();
    let handler = manager.plugin_handler();
    assert!(handler.register(&plugin("a,spec.driver!=b", directory.path())).await.is_err());
    assert!(
        handler.register(&Plugin { versions: vec!["v9".into()], ..plugin("x.io", directory.path()) }).await.is_err()
    );
    assert_eq!(manager.prepare(&pod("1", "c")).await.unwrap_err().to_string(), "DRA driver x.io is not registered");
    assert!(!manager.is_used_by("1"));

    manager.drivers.remove_slices_of_absent_drivers().await;
    assert_eq!(deletions.recv().await.unwrap(), "fieldSelector=spec.nodeName=node,spec.driver=gone.io");
    // Nothing listens on this socket, as after a crash.
    let start = tokio::time::Instant::now();
    handler.register(&plugin("x.io", directory.path())).await.unwrap();
    assert_eq!(deletions.recv().await.unwrap(), "fieldSelector=spec.nodeName=node,spec.driver=x.io");
    assert!(start.elapsed() >= Duration::from_secs(30));
}

#[tokio::test]
async fn a_driver_that_speaks_only_v1beta1_is_used() {
    let directory = TempDir::new().unwrap();
    let driver = Arc::new(Driver::default());
    // The mock serves the paths of v1beta1 in place of those of v1.
    let only_beta = |mut request: http::Request<tonic::body::Body>| {
        let path = request.uri().path().replace(".v1.", ".absent.").replace(".v1beta1.", ".v1.");
        *request.uri_mut() = path.parse().unwrap();
        request
    };
    let listener = tokio::net::UnixListener::bind(directory.path().join("dra.sock")).unwrap();
    let server = tonic::transport::Server::builder()
        .layer(tower::util::MapRequestLayer::new(only_beta))
        .add_service(DraPluginServer::from_arc(driver.clone()));
    tokio::spawn(server.serve_with_incoming(UnixListenerStream::new(listener)));
    let manager = ClaimManager::new(api_server().0, directory.path(), "node", PodWaker::default()).unwrap();
    let plugin = Plugin { versions: vec!["v1beta1.DRAPlugin".into()], ..plugin("x.io", directory.path()) };
    manager.plugin_handler().register(&plugin).await.unwrap();

    let pod = pod("1", "c");
    manager.prepare(&pod).await.unwrap();
    assert_eq!(devices(&manager, &pod, 1).await, "x.io/gpu=c-b");
    manager.try_unprepare("1").await.unwrap();
    assert_eq!(driver.calls.borrow().join(" "), "+c -c");
}
