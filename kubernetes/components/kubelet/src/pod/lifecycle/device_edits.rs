//! Gathers what a container gets from device plugins and resource drivers.

use api_types::core::{Container, Pod};

use crate::{
    devices::{self, ContainerEdits, cdi},
    dra,
    host::Host,
    runtime::RpcError,
};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Allocation(#[from] devices::Error),
    #[error(transparent)]
    Cdi(#[from] cdi::Error),
    #[error(transparent)]
    Dra(#[from] dra::Error),
    #[error(transparent)]
    Runtime(#[from] RpcError),
}

pub async fn of_container(host: &Host, pod: &Pod, container: &Container) -> Result<ContainerEdits, Error> {
    let mut edits = host.devices.prepare(pod, &container.name).await?;
    edits.cdi_devices.extend(host.dra.cdi_devices(pod, container).await?);
    if cdi::is_used(&edits) && !host.runtime.has_cdi().await.map_err(RpcError)? {
        cdi::resolve(&mut edits, &cdi::DIRECTORIES)?;
    }
    Ok(edits)
}
