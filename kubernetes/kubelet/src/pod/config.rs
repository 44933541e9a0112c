//! What the runtime is told to make: a sandbox, and containers in it.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use schema::{Object, ObjectExt};

use super::{expansion::expand, hosts, resources, security, spec, users};
use crate::{
    Options,
    runtime::{
        cri::{self, MountPropagation, Protocol},
        labels,
    },
};

/// `<namespace>_<name>_<uid>`
pub fn log_directory(options: &Options, pod: &Object) -> PathBuf {
    options.pod_logs_dir.join(format!("{}_{}_{}", pod.namespace(), pod.name(), pod.uid()))
}

/// The pod's own folder on the node.
pub fn pod_directory(options: &Options, uid: &str) -> PathBuf {
    options.root_dir.join("pods").join(uid)
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

pub fn sandbox(
    pod: &Object,
    attempt: u32,
    dns: cri::DnsConfig,
    cgroup_parent: String,
    users: Option<&cri::UserNamespace>,
    options: &Options,
) -> Result<cri::PodSandboxConfig, String> {
    let host_network = spec::is_host_network(pod);
    let hostname = if host_network { String::new() } else { hosts::kernel_name(pod, &options.cluster_domain)? };
    let sysctls = pod.items("/spec/securityContext/sysctls").iter();
    let (resources, overhead) = resources::of_sandbox(pod);
    Ok(cri::PodSandboxConfig {
        metadata: Some(cri::PodSandboxMetadata {
            name: pod.name().to_owned(),
            uid: pod.uid().to_owned(),
            namespace: pod.namespace().to_owned(),
            attempt,
        }),
        hostname,
        log_directory: text(&log_directory(options, pod)),
        dns_config: Some(dns),
        port_mappings: if host_network { Vec::new() } else { host_ports(pod) },
        labels: labels::of_sandbox(pod),
        annotations: labels::sandbox_annotations(pod),
        linux: Some(cri::LinuxPodSandboxConfig {
            cgroup_parent,
            security_context: Some(security::of_sandbox(pod, users)),
            sysctls: sysctls
                .map(|sysctl| (security::sysctl_name(sysctl.text("/name")), sysctl.text("/value").into()))
                .collect(),
            overhead: Some(overhead),
            resources: Some(resources),
        }),
    })
}

fn host_ports(pod: &Object) -> Vec<cri::PortMapping> {
    let number =
        |port: &Object, pointer: &str| port.int(pointer).and_then(|port| i32::try_from(port).ok()).unwrap_or(0);
    let ports = spec::containers(pod).flat_map(|(_, container)| container.items("/ports"));
    let mapped = ports.filter(|port| number(port, "/hostPort") != 0);
    mapped
        .map(|port| cri::PortMapping {
            protocol: match port.text("/protocol") {
                "UDP" => Protocol::Udp,
                "SCTP" => Protocol::Sctp,
                _ => Protocol::Tcp,
            }
            .into(),
            container_port: number(port, "/containerPort"),
            host_port: number(port, "/hostPort"),
            host_ip: port.text("/hostIP").to_owned(),
        })
        .collect()
}

/// What is known when a container is about to be made.
pub struct Making<'a> {
    pub pod: &'a Object,
    pub container: &'a Object,
    pub restarts: u32,
    pub image: &'a cri::Image,
    pub variables: &'a BTreeMap<String, String>,
    pub mounts: Vec<cri::Mount>,
    /// The container whose processes an ephemeral one wants to see.
    pub target: Option<String>,
    pub machine_memory: i64,
    pub options: &'a Options,
}

pub fn container(making: Making) -> Result<cri::ContainerConfig, String> {
    let Making { pod, container, restarts, variables, options, .. } = making;
    let expanded = |pointer: &str| {
        let words = container.items(pointer).iter().filter_map(Object::as_str);
        words.map(|word| expand(word, |name| variables.get(name).map(String::as_str))).collect()
    };
    let name = container.text("/name");
    let users = users::of_pod(options, pod)?;
    let mut security = security::of_container(pod, container, making.image, options, users.as_ref())?;
    if let Some((target, namespaces)) = making.target.zip(security.namespace_options.as_mut())
        && namespaces.pid() == cri::NamespaceMode::Container
    {
        namespaces.pid = cri::NamespaceMode::Target.into();
        namespaces.target_id = target;
    }
    Ok(cri::ContainerConfig {
        metadata: Some(cri::ContainerMetadata { name: name.to_owned(), attempt: restarts }),
        image: Some(cri::ImageSpec {
            image: making.image.id.clone(),
            user_specified_image: container.text("/image").to_owned(),
            ..Default::default()
        }),
        command: expanded("/command"),
        args: expanded("/args"),
        working_dir: container.text("/workingDir").to_owned(),
        envs: variables
            .iter()
            .map(|(key, value)| cri::KeyValue { key: key.clone(), value: value.clone().into_bytes() })
            .collect(),
        mounts: mapped(making.mounts, users.as_ref()),
        labels: labels::of_container(pod, container),
        annotations: labels::container_annotations(pod, container, restarts),
        log_path: format!("{name}/{restarts}.log"),
        stdin: container.flag("/stdin"),
        stdin_once: container.flag("/stdinOnce"),
        tty: container.flag("/tty"),
        linux: Some(cri::LinuxContainerConfig {
            resources: Some(resources::of_container(pod, container, making.machine_memory)),
            security_context: Some(security),
        }),
        stop_signal: stop_signal(container)?.into(),
        ..Default::default()
    })
}

fn stop_signal(container: &Object) -> Result<cri::Signal, String> {
    match container.text("/lifecycle/stopSignal") {
        "" => Ok(cri::Signal::RuntimeDefault),
        name => cri::Signal::from_str_name(&name.replace('+', "PLUS").replace('-', "MINUS"))
            .ok_or_else(|| format!("unknown stopSignal {name}")),
    }
}

/// Whether a volume mount asks for its submounts to be read-only too.
pub fn wants_recursive_read_only(mount: &Object) -> bool {
    matches!(mount.text("/recursiveReadOnly"), "Enabled" | "IfPossible")
}

/// Sets `recursiveReadOnly` as far as the runtime supports it. A runtime that does not would ignore the field.
pub fn set_recursive_read_only(container: &Object, mounts: &mut [cri::Mount], supported: bool) -> Result<(), String> {
    for wanted in container.items("/volumeMounts").iter().filter(|mount| wants_recursive_read_only(mount)) {
        if !supported && wanted["recursiveReadOnly"] == "Enabled" {
            let name = wanted.text("/name");
            return Err(format!(
                "volume \"{name}\" requested recursiveReadOnly, which the container runtime does not support"
            ));
        }
        let path = mount_path(wanted);
        for mount in mounts.iter_mut().filter(|mount| mount.container_path == path) {
            mount.recursive_read_only = supported;
        }
    }
    Ok(())
}

pub fn mount_path(mount: &Object) -> String {
    match mount.text("/mountPath") {
        path if path.starts_with('/') => path.to_owned(),
        path => format!("/{path}"),
    }
}

/// Files of the node's users appear as those of the pod's own.
fn mapped(mut mounts: Vec<cri::Mount>, users: Option<&cri::UserNamespace>) -> Vec<cri::Mount> {
    if let Some(users) = users {
        for mount in &mut mounts {
            (mount.uid_mappings, mount.gid_mappings) = (users.uids.clone(), users.gids.clone());
        }
    }
    mounts
}

/// A mount of the container at its place on the node.
pub fn mount(mount: &Object, host_path: &Path, read_only: bool) -> cri::Mount {
    cri::Mount {
        container_path: mount_path(mount),
        host_path: text(host_path),
        readonly: read_only || mount.flag("/readOnly"),
        propagation: match mount.text("/mountPropagation") {
            "HostToContainer" => MountPropagation::PropagationHostToContainer,
            "Bidirectional" => MountPropagation::PropagationBidirectional,
            _ => MountPropagation::PropagationPrivate,
        }
        .into(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_on_the_node() {
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "a-b"}});
        let options = Options::default();
        assert_eq!(log_directory(&options, &pod), Path::new("/var/log/pods/n_p_a-b"));
    }

    #[test]
    fn commands_see_all_variables() {
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}});
        let container_spec = json!({"name": "c", "image": "i", "command": ["sh", "$(A)"], "args": ["$(B)"]});
        let variables = BTreeMap::from([("A".to_owned(), "1".to_owned())]);
        let options = Options::default();
        let making = Making {
            pod: &pod,
            container: &container_spec,
            restarts: 3,
            image: &cri::Image::default(),
            variables: &variables,
            mounts: Vec::new(),
            target: None,
            machine_memory: 1 << 30,
            options: &options,
        };
        let made = container(making).unwrap();
        assert_eq!((made.command, made.args), (vec!["sh".into(), "1".into()], vec!["$(B)".into()]));
        assert_eq!(made.log_path, "c/3.log");
        assert_eq!(made.annotations[labels::RESTART_COUNT], "3");
    }

    #[test]
    fn recursive_read_only_depends_on_the_runtime() {
        let with = |mode: &str, supported| {
            let container = json!({"volumeMounts": [{"name": "v", "mountPath": "v", "recursiveReadOnly": mode}]});
            let mut mounts = [cri::Mount { container_path: "/v".into(), ..Default::default() }];
            set_recursive_read_only(&container, &mut mounts, supported).map(|()| mounts[0].recursive_read_only)
        };
        assert_eq!([with("Enabled", true), with("IfPossible", true)], [Ok(true), Ok(true)]);
        assert_eq!([with("Disabled", true), with("IfPossible", false)], [Ok(false), Ok(false)]);
        assert!(with("Enabled", false).unwrap_err().contains("recursiveReadOnly"));
    }
}
