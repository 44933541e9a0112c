//! The pod resources API, through which monitoring agents and network plugins learn what each container holds.

use std::sync::Arc;

use api_types::{
    ApiObject,
    core::{Container, Pod},
};
use tonic::{Request, Response, Status, service::Routes};

use crate::{
    devices::{
        self,
        podresources::{
            self as api,
            pod_resources_lister_server::{PodResourcesLister, PodResourcesListerServer},
        },
    },
    host::Host,
    spec::{self, Role},
};

/// Runs until the caller drops the future.
pub async fn serve(host: Arc<Host>) {
    let path = host.options.root_dir.join(devices::POD_RESOURCES_DIRECTORY).join(devices::SOCKET);
    devices::socket::serve(&path, Routes::new(PodResourcesListerServer::new(Lister(host)))).await;
}

struct Lister(Arc<Host>);

fn container_resources(host: &Host, pod: &Pod, container: &Container) -> api::ContainerResources {
    let dynamic_resources = host.dra.dynamic_resources(pod, container);
    api::ContainerResources { dynamic_resources, ..host.devices.container_resources(pod, &container.name) }
}

fn pod_resources(host: &Host, pod: &Pod) -> api::PodResources {
    let containers = spec::containers(pod).filter(|(role, _)| matches!(role, Role::Sidecar | Role::Regular));
    api::PodResources {
        name: pod.name().to_owned(),
        namespace: pod.namespace().to_owned(),
        containers: containers.map(|(_, container)| container_resources(host, pod, container)).collect(),
    }
}

#[tonic::async_trait]
impl PodResourcesLister for Lister {
    async fn list(
        &self,
        _: Request<api::ListPodResourcesRequest>,
    ) -> Result<Response<api::ListPodResourcesResponse>, Status> {
        let pods = self.0.status_cache.list();
        let pod_resources =
            pods.iter().filter(|pod| !pod.is_terminal()).map(|pod| pod_resources(&self.0, pod)).collect();
        Ok(Response::new(api::ListPodResourcesResponse { pod_resources }))
    }

    async fn get_allocatable_resources(
        &self,
        _: Request<api::AllocatableResourcesRequest>,
    ) -> Result<Response<api::AllocatableResourcesResponse>, Status> {
        Ok(Response::new(self.0.devices.allocatable_resources()))
    }

    async fn get(
        &self,
        request: Request<api::GetPodResourcesRequest>,
    ) -> Result<Response<api::GetPodResourcesResponse>, Status> {
        let api::GetPodResourcesRequest { pod_name, pod_namespace } = request.into_inner();
        let pod = self.0.status_cache.find(&pod_namespace, &pod_name).map(|pod| pod.borrow().clone());
        let pod =
            pod.ok_or_else(|| Status::unknown(format!("pod {pod_name} in namespace {pod_namespace} not found")))?;
        Ok(Response::new(api::GetPodResourcesResponse { pod_resources: Some(pod_resources(&self.0, &pod)) }))
    }
}
