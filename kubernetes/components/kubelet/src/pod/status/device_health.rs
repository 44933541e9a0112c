//! The health of a container's devices, in `allocatedResourcesStatus`.

use api_types::{
    ApiObject,
    core::{Container, Pod, PodStatus, ResourceStatus},
};

use crate::{host::Host, spec};

pub fn add(host: &Host, pod: &Pod, status: &mut PodStatus) {
    for entry in &mut status.container_statuses {
        // A terminal pod has released its devices. Their last health may explain its failure.
        if pod.is_terminal() {
            let old = pod.status.container_statuses.iter().find(|old| old.name == entry.name);
            entry.allocated_resources_status =
                old.map(|old| old.allocated_resources_status.clone()).unwrap_or_default();
        } else if let Some((_, container)) = spec::container(pod, &entry.name) {
            entry.allocated_resources_status = of_container(host, pod, container).into();
        }
    }
}

fn of_container(host: &Host, pod: &Pod, container: &Container) -> Vec<ResourceStatus> {
    [host.devices.health(pod.uid(), &container.name), host.dra.resource_statuses(pod, container)].concat()
}
