//! A CSI driver that bind-mounts directories of `/run/data/csi`, records its calls, and fails on request.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Code, Request, Response, Status, transport::Server};

use crate::volumes::{ROOT, sh};
use api::{node_service_capability::rpc::Type, volume_capability::AccessType, *};

#[allow(clippy::all, dead_code, reason = "generated")]
mod api {
    tonic::include_proto!("csi.v1");
    tonic::include_proto!("pluginregistration");
}

type Reply<T> = Result<Response<T>, Status>;

#[derive(Clone, Copy, PartialEq)]
pub enum Fault {
    /// Fails without any effect.
    Refuse(Code),
    /// Takes effect, and then fails.
    Fail(Code),
    /// Takes effect, and never responds.
    Hang,
    /// Reports success without any effect.
    Lie,
}

#[derive(Clone)]
pub struct Driver {
    name: &'static str,
    /// "METHOD HANDLE", and the request in its debug format.
    calls: Arc<Mutex<Vec<(String, String)>>>,
    faults: Arc<Mutex<HashMap<String, Fault>>>,
}

impl Driver {
    pub fn start(name: &'static str) -> Self {
        let driver = Self { name, calls: Arc::default(), faults: Arc::default() };
        sh(&format!("mkdir -p {ROOT}/plugins_registry"));
        let incoming = UnixListenerStream::new(UnixListener::bind(driver.socket()).unwrap());
        let services = Server::builder()
            .add_service(node_server::NodeServer::new(driver.clone()))
            .add_service(registration_server::RegistrationServer::new(driver.clone()));
        tokio::spawn(services.serve_with_incoming(incoming));
        driver
    }

    pub fn socket(&self) -> String {
        format!("{ROOT}/plugins_registry/{}.sock", self.name)
    }

    pub fn set_fault(&self, call: &str, fault: Fault) {
        self.faults.lock().insert(call.into(), fault);
    }

    pub fn clear_fault(&self, call: &str) {
        self.faults.lock().remove(call);
    }

    pub fn repair(&self) {
        self.faults.lock().clear();
    }

    /// The methods that were called for a volume. Repetitions count once.
    pub fn calls(&self, handle: &str) -> Vec<String> {
        let calls = self.calls.lock();
        let methods = calls.iter().filter_map(|(call, _)| call.strip_suffix(handle)?.strip_suffix(' '));
        let mut methods: Vec<String> = methods.map(str::to_owned).collect();
        methods.dedup();
        methods
    }

    pub fn count(&self, call: &str) -> usize {
        self.calls.lock().iter().filter(|(own, _)| own == call).count()
    }

    /// How many requests have this text in them.
    pub fn requests_with(&self, text: &str) -> usize {
        self.calls.lock().iter().filter(|(_, request)| request.contains(text)).count()
    }

    /// The first request whose "METHOD HANDLE" begins with this text.
    pub fn request(&self, call: &str) -> String {
        self.calls.lock().iter().find(|(own, _)| own.starts_with(call)).expect("it was called").1.clone()
    }

    async fn handle<T: Default>(&self, call: String, request: String, script: String) -> Reply<T> {
        let fault = self.faults.lock().get(&call).copied();
        if !matches!(fault, Some(Fault::Refuse(_) | Fault::Lie)) {
            sh(&script);
        }
        self.calls.lock().push((call, request));
        match fault {
            Some(Fault::Refuse(code) | Fault::Fail(code)) => Err(Status::new(code, "as ordered")),
            Some(Fault::Hang) => std::future::pending().await,
            _ => Ok(Response::new(T::default())),
        }
    }
}

fn is_block(capability: &Option<VolumeCapability>) -> bool {
    matches!(capability.as_ref().unwrap().access_type, Some(AccessType::Block(_)))
}

fn bind(source: &str, target: &str) -> String {
    format!("mkdir -p {source} {target}; mountpoint -q {target} || mount --bind {source} {target}")
}

fn unmount(path: &str) -> String {
    format!("! mountpoint -q {path} || umount {path}")
}

#[tonic::async_trait]
impl registration_server::Registration for Driver {
    async fn get_info(&self, _: Request<InfoRequest>) -> Reply<PluginInfo> {
        let name = self.name.into();
        let supported_versions = vec!["1.0.0".into()];
        Ok(Response::new(PluginInfo { r#type: "CSIPlugin".into(), name, endpoint: String::new(), supported_versions }))
    }

    async fn notify_registration_status(&self, _: Request<RegistrationStatus>) -> Reply<RegistrationStatusResponse> {
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

#[tonic::async_trait]
impl node_server::Node for Driver {
    async fn node_get_info(&self, _: Request<NodeGetInfoRequest>) -> Reply<NodeGetInfoResponse> {
        let accessible_topology = Some(Topology { segments: [("rack".into(), "1".into())].into() });
        let node_id = if self.name == "nameless" { String::new() } else { "id-1".into() };
        Ok(Response::new(NodeGetInfoResponse { node_id, max_volumes_per_node: 7, accessible_topology }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Reply<NodeGetCapabilitiesResponse> {
        let capability = |kind: i32| NodeServiceCapability { rpc: Some(node_service_capability::Rpc { r#type: kind }) };
        let capabilities = [Type::StageUnstageVolume.into(), Type::ExpandVolume.into(), 999].map(capability).into();
        Ok(Response::new(NodeGetCapabilitiesResponse { capabilities }))
    }

    async fn node_stage_volume(&self, request: Request<NodeStageVolumeRequest>) -> Reply<NodeStageVolumeResponse> {
        let request = request.into_inner();
        let script = bind(&format!("/run/data/csi/{}", request.volume_id), &request.staging_target_path);
        self.handle(format!("stage {}", request.volume_id), format!("{request:?}"), script).await
    }

    async fn node_unstage_volume(
        &self,
        request: Request<NodeUnstageVolumeRequest>,
    ) -> Reply<NodeUnstageVolumeResponse> {
        let NodeUnstageVolumeRequest { volume_id, staging_target_path } = request.into_inner();
        let script =
            format!("{}; [ ! -e {staging_target_path} ] || rmdir {staging_target_path}", unmount(&staging_target_path));
        self.handle(format!("unstage {volume_id}"), String::new(), script).await
    }

    async fn node_publish_volume(
        &self,
        request: Request<NodePublishVolumeRequest>,
    ) -> Reply<NodePublishVolumeResponse> {
        let request = request.into_inner();
        let source = format!("/run/data/csi/{}", request.volume_id);
        let target = &request.target_path;
        // Nothing opens the device, so it need not exist.
        let device = format!("[ -e {target} ] || mknod {target} b 240 7");
        let script = if is_block(&request.volume_capability) { device } else { bind(&source, target) };
        self.handle(format!("publish {}", request.volume_id), format!("{request:?}"), script).await
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<NodeUnpublishVolumeRequest>,
    ) -> Reply<NodeUnpublishVolumeResponse> {
        let NodeUnpublishVolumeRequest { volume_id, target_path } = request.into_inner();
        self.handle(format!("unpublish {volume_id}"), String::new(), unmount(&target_path)).await
    }

    async fn node_get_volume_stats(&self, _: Request<NodeGetVolumeStatsRequest>) -> Reply<NodeGetVolumeStatsResponse> {
        Err(Status::unimplemented("not among the capabilities"))
    }

    async fn node_expand_volume(&self, request: Request<NodeExpandVolumeRequest>) -> Reply<NodeExpandVolumeResponse> {
        let request = request.into_inner();
        self.handle(format!("expand {}", request.volume_id), format!("{request:?}"), "true".into()).await
    }
}
