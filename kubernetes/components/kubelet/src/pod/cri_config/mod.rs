//! Builds the CRI configurations of a sandbox and of its containers from a pod's spec.

pub mod dns;
mod env_file;
pub mod environment;
mod error;
pub mod hosts;
pub mod mounts;
pub mod resources;
pub mod security;
pub mod user_namespace;

use std::collections::BTreeMap;

use api_types::{
    ApiObject, Str,
    core::{Container, Pod, Protocol},
};

pub use error::Error;

use crate::{
    options::Options,
    paths,
    runtime::{cri, labels},
    spec::{
        expansion::{Budget, expand},
        host_ports,
    },
};

/// Upstream's `generatePodSandboxConfig`.
pub fn sandbox(
    pod: &Pod,
    attempt: u32,
    dns: cri::DnsConfig,
    cgroup_parent: String,
    users: Option<&cri::UserNamespace>,
    options: &Options,
) -> Result<cri::PodSandboxConfig, Error> {
    let host_network = pod.spec.host_network;
    let hostname = if host_network { String::new() } else { hosts::kernel_hostname(pod, &options.cluster_domain)? };
    let sysctls = pod.spec.security_context.iter().flat_map(|context| &context.sysctls);
    let (resources, overhead) = resources::of_sandbox(pod);
    Ok(cri::PodSandboxConfig {
        metadata: Some(cri::PodSandboxMetadata {
            name: pod.name().to_owned(),
            uid: pod.uid().to_owned(),
            namespace: pod.namespace().to_owned(),
            attempt,
        }),
        hostname,
        log_directory: paths::log_directory(options, pod).to_string_lossy().into_owned(),
        dns_config: Some(dns),
        port_mappings: if host_network { Vec::new() } else { port_mappings(pod) },
        labels: labels::of_sandbox(pod),
        annotations: labels::sandbox_annotations(pod),
        linux: Some(cri::LinuxPodSandboxConfig {
            cgroup_parent,
            security_context: Some(security::of_sandbox(pod, users)),
            sysctls: sysctls.map(|sysctl| (security::sysctl_name(&sysctl.name), sysctl.value.to_string())).collect(),
            overhead: Some(overhead),
            resources: Some(resources),
        }),
    })
}

fn port_mappings(pod: &Pod) -> Vec<cri::PortMapping> {
    host_ports(pod)
        .map(|port| cri::PortMapping {
            protocol: match port.protocol {
                Protocol::UDP => cri::Protocol::Udp,
                Protocol::SCTP => cri::Protocol::Sctp,
                _ => cri::Protocol::Tcp,
            }
            .into(),
            container_port: port.container_port,
            host_port: port.host_port,
            host_ip: port.host_ip.to_string(),
        })
        .collect()
}

pub struct ContainerInputs<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    pub restarts: u32,
    pub image: &'a cri::Image,
    pub variables: &'a BTreeMap<String, String>,
    pub mounts: Vec<cri::Mount>,
    /// The id of the container whose PID namespace an ephemeral container joins.
    pub target: Option<String>,
    pub resources: cri::LinuxContainerResources,
    pub options: &'a Options,
}

/// Upstream's `generateContainerConfig`.
pub fn container(inputs: ContainerInputs) -> Result<cri::ContainerConfig, Error> {
    let ContainerInputs { pod, container, restarts, image, variables, mut mounts, target, resources, options } = inputs;
    let mut budget = Budget::of_process("the container's command and arguments");
    let mut expanded = |arguments: &[Str]| {
        let value = |name: &str| variables.get(name).map(String::as_str);
        arguments.iter().map(|argument| expand(argument, value, &mut budget)).collect::<Result<_, _>>()
    };
    let users = user_namespace::of_pod(options, pod)?;
    let mut security = security::of_container(pod, container, image, options, users.as_ref())?;
    if let Some((target, namespaces)) = target.zip(security.namespace_options.as_mut())
        && namespaces.pid() == cri::NamespaceMode::Container
    {
        namespaces.pid = cri::NamespaceMode::Target.into();
        namespaces.target_id = target;
    }
    // With idmapped mounts, files have the same owners in the user namespace as on the node.
    if let Some(users) = &users {
        for mount in &mut mounts {
            (mount.uid_mappings, mount.gid_mappings) = (users.uids.clone(), users.gids.clone());
        }
    }
    Ok(cri::ContainerConfig {
        metadata: Some(cri::ContainerMetadata { name: container.name.to_string(), attempt: restarts }),
        image: Some(cri::ImageSpec {
            image: image.id.clone(),
            user_specified_image: container.image.to_string(),
            ..Default::default()
        }),
        command: expanded(&container.command)?,
        args: expanded(&container.args)?,
        working_dir: container.working_dir.to_string(),
        envs: variables
            .iter()
            .map(|(key, value)| cri::KeyValue { key: key.clone(), value: value.clone().into_bytes() })
            .collect(),
        mounts,
        labels: labels::of_container(pod, container),
        annotations: labels::container_annotations(pod, container, restarts),
        log_path: format!("{}/{restarts}.log", container.name),
        stdin: container.stdin,
        stdin_once: container.stdin_once,
        tty: container.tty,
        linux: Some(cri::LinuxContainerConfig { resources: Some(resources), security_context: Some(security) }),
        stop_signal: stop_signal(container)?.into(),
        ..Default::default()
    })
}

fn stop_signal(container: &Container) -> Result<cri::Signal, Error> {
    match container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.stop_signal.as_ref()?.non_empty()) {
        None => Ok(cri::Signal::RuntimeDefault),
        Some(name) => cri::Signal::from_str_name(&name.replace('+', "PLUS").replace('-', "MINUS"))
            .ok_or_else(|| Error::StopSignal(name.into())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn variables_are_expanded_in_command_and_arguments() {
        let config = container(ContainerInputs {
            pod: &fixture(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}})),
            container: &fixture(json!({"name": "c", "image": "i", "command": ["sh", "$(A)"], "args": ["$(B)"]})),
            restarts: 3,
            image: &cri::Image::default(),
            variables: &BTreeMap::from([("A".to_owned(), "1".to_owned())]),
            mounts: Vec::new(),
            target: None,
            resources: Default::default(),
            options: &Options::default(),
        });
        let config = config.unwrap();
        assert_eq!((config.command, config.args), (vec!["sh".into(), "1".into()], vec!["$(B)".into()]));
        assert_eq!(config.log_path, "c/3.log");
        assert_eq!(config.annotations[labels::RESTART_COUNT], "3");
    }
}
