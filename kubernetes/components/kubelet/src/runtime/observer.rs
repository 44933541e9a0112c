//! Reads one pod's sandboxes and containers from the runtime.

use std::{cmp::Reverse, collections::HashMap};

use tonic::Status;

use super::{
    Runtime, cri, labels,
    observed::{Observed, RuntimeContainer, RuntimeState, Sandbox},
    termination_message::{message_file, termination_message},
};
use crate::{metrics::operations::OPERATIONS, time::Time};

/// Caches statuses, and requests one again only when the listed state has changed.
pub struct Observer {
    runtime: Runtime,
    runtime_name: String,
    uid: String,
    is_ipv6_first: bool,
    containers: HashMap<String, RuntimeContainer>,
    sandboxes: HashMap<String, Sandbox>,
}

impl Observer {
    pub fn new(runtime: Runtime, runtime_name: &str, uid: &str) -> Self {
        Self {
            runtime,
            runtime_name: runtime_name.to_owned(),
            uid: uid.to_owned(),
            is_ipv6_first: false,
            containers: HashMap::new(),
            sandboxes: HashMap::new(),
        }
    }

    /// Orders a sandbox's addresses like these of the node. Runtimes report IPv4 first by default.
    pub fn ordered_like(self, node_addresses: &[String]) -> Self {
        Self { is_ipv6_first: node_addresses.first().is_some_and(|address| address.contains(':')), ..self }
    }

    pub async fn observe(&mut self) -> Result<Observed, Status> {
        let _timer = OPERATIONS.relist_seconds.start_timer();
        let mut observed = Observed::default();
        for sandbox in self.runtime.sandboxes(Some(&self.uid)).await? {
            observed.sandboxes.push(self.sandbox(sandbox).await?);
        }
        for container in self.runtime.containers(Some(&self.uid)).await? {
            observed.containers.extend(self.container(container).await?);
        }
        sort_newest_first(&mut observed);
        self.containers.retain(|id, _| observed.containers.iter().any(|container| container.id == *id));
        self.sandboxes.retain(|id, _| observed.sandboxes.iter().any(|sandbox| sandbox.id == *id));
        Ok(observed)
    }

    async fn sandbox(&mut self, listed: cri::PodSandbox) -> Result<Sandbox, Status> {
        let ready = listed.state() == cri::PodSandboxState::SandboxReady;
        if let Some(known) = self.sandboxes.get(&listed.id)
            && known.ready == ready
        {
            return Ok(known.clone());
        }
        let network = if ready { Some(self.runtime.sandbox_status(&listed.id).await?) } else { None };
        let addresses = network.as_ref().and_then(|status| status.network.as_ref()).map_or_else(Vec::new, |network| {
            let more = network.additional_ips.iter().map(|address| &address.ip);
            let all = std::iter::once(&network.ip).chain(more).filter(|address| !address.is_empty());
            // The API takes one address of each family (upstream's `sortPodIPs`).
            let first = |is_ipv6: bool| all.clone().find(|address| address.contains(':') == is_ipv6).cloned();
            first(self.is_ipv6_first).into_iter().chain(first(!self.is_ipv6_first)).collect()
        });
        let options = network.and_then(|status| status.linux?.namespaces?.options);
        let sandbox = Sandbox {
            id: listed.id.clone(),
            attempt: listed.metadata.map_or(0, |metadata| metadata.attempt),
            ready,
            created: Time(listed.created_at),
            addresses,
            host_network: options.is_some_and(|options| options.network() == cri::NamespaceMode::Node),
        };
        self.sandboxes.insert(listed.id, sandbox.clone());
        Ok(sandbox)
    }

    /// Returns `None` if the container has been removed since it was listed.
    async fn container(&mut self, listed: cri::Container) -> Result<Option<RuntimeContainer>, Status> {
        let state = match listed.state() {
            cri::ContainerState::ContainerCreated => RuntimeState::Created,
            cri::ContainerState::ContainerRunning => RuntimeState::Running,
            cri::ContainerState::ContainerExited => RuntimeState::Exited,
            cri::ContainerState::ContainerUnknown => RuntimeState::Unknown,
        };
        if let Some(known) = self.containers.get(&listed.id)
            && known.state == state
        {
            return Ok(Some(known.clone()));
        }
        let status = match self.runtime.container_status(&listed.id).await {
            Ok(status) => status,
            Err(status) if status.code() == tonic::Code::NotFound => return Ok(None),
            Err(status) => return Err(status),
        };
        let annotation = |key: &str| status.annotations.get(key).cloned().unwrap_or_default();
        let attempt = status.metadata.as_ref().map_or(0, |metadata| metadata.attempt);
        let recursive = status.mounts.iter().filter(|mount| mount.recursive_read_only);
        let container = RuntimeContainer {
            id: listed.id.clone(),
            reference: format!("{}://{}", self.runtime_name, listed.id),
            sandbox: listed.pod_sandbox_id,
            name: status.labels.get(labels::CONTAINER_NAME).cloned().unwrap_or_default(),
            restarts: annotation(labels::RESTART_COUNT).parse().unwrap_or(attempt),
            hash: annotation(labels::HASH),
            round: annotation(labels::RESTART_ROUND).parse().ok().map(Time),
            state,
            created: Time(status.created_at),
            started: Time(status.started_at),
            finished: Time(status.finished_at),
            exit_code: status.exit_code,
            reason: status.reason.clone(),
            message: if state == RuntimeState::Exited {
                termination_message(&status).await
            } else {
                status.message.clone()
            },
            image: status.image.as_ref().map(|image| image.image.clone()).unwrap_or_default(),
            image_ref: status.image_ref.clone(),
            log_path: status.log_path.clone(),
            message_file: message_file(&status).map(Into::into),
            recursive_read_only: recursive.map(|mount| mount.container_path.clone()).collect(),
            user: status.user.and_then(|user| user.linux).map(|user| (user.uid, user.gid, user.supplemental_groups)),
        };
        self.containers.insert(listed.id, container.clone());
        Ok(Some(container))
    }
}

/// Attempts and restart counts take precedence over creation times, because the clock may have been set back.
fn sort_newest_first(observed: &mut Observed) {
    observed.sandboxes.sort_by_key(|sandbox| Reverse((sandbox.attempt, sandbox.created)));
    let containers = &mut observed.containers;
    containers.sort_by_key(|container| Reverse(container.created));
    // Counts of different names are not comparable, so containers only trade places with those of the same name.
    for first in 0..containers.len() {
        for second in first + 1..containers.len() {
            let one = &containers[first];
            let other = &containers[second];
            if one.name == other.name && (one.restarts, one.created) < (other.restarts, other.created) {
                containers.swap(first, second);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_created_after_the_clock_was_set_back_is_newest() {
        let sandbox = |attempt, created, ready| Sandbox {
            attempt,
            created: Time(created),
            ready,
            host_network: true,
            ..Sandbox::default()
        };
        let container = |name: &str, restarts, created| RuntimeContainer {
            name: name.into(),
            restarts,
            created: Time(created),
            ..RuntimeContainer::default()
        };
        let mut observed = Observed {
            sandboxes: vec![sandbox(0, 100, false), sandbox(1, 10, true)],
            containers: vec![
                container("sidecar", 7, 11),
                container("app", 0, 101),
                container("app", 1, 102),
                container("app", 2, 12),
            ],
        };
        sort_newest_first(&mut observed);
        assert_eq!(observed.usable_sandbox(true).unwrap().attempt, 1);
        let order: Vec<_> = observed.containers.iter().map(|one| (one.name.as_str(), one.restarts)).collect();
        assert_eq!(order, [("app", 2), ("app", 1), ("app", 0), ("sidecar", 7)]);
    }
}
