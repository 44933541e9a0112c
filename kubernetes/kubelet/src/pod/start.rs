//! From an image to a running container, and the sandbox before it.

use std::{fs, path::Path};

use api_client::Kind;
use schema::{Object, ObjectExt};

use super::{
    config::{self, Making},
    dns, environment, hooks, hosts, image, manifest,
    memory::{Backoff, Memory, Trouble},
    observed::{Container, Observed},
    spec::{self, Role},
    storage, support, users,
    worker::part,
};
use crate::{
    host::Host,
    runtime::cri,
    time::Time,
    volume::{Volumes, directories, subpath},
};

/// After what the next try may mend: a missing config map, a runtime that is busy.
const RETRY: std::time::Duration = std::time::Duration::from_secs(5);

fn trouble(reason: &'static str, message: impl Into<String>) -> Trouble {
    Trouble { reason, message: message.into(), retry: Time::now() + RETRY }
}

/// Deterministic, so a container made after a restart of the kubelet gets the same as those before.
pub fn sandbox_config(host: &Host, pod: &Object, attempt: u32) -> Result<cri::PodSandboxConfig, String> {
    let resolv_conf = crate::node::resolver::for_pod(&host.options, spec::is_host_network(pod))?;
    let names = dns::Names {
        resolv_conf: resolv_conf.as_deref(),
        cluster_dns: &host.options.cluster_dns,
        cluster_domain: &host.options.cluster_domain,
    };
    let (dns, complaints) = dns::of_pod(pod, &names);
    for (reason, message) in complaints {
        host.events.event(pod, Kind::Warning, reason, message);
    }
    let users = users::of_pod(&host.options, pod)?;
    config::sandbox(pod, attempt, dns, host.cgroups.name(pod), users.as_ref(), &host.options)
}

pub async fn sandbox(host: &Host, pod: &Object, attempt: u32) -> Result<(), Trouble> {
    let made = async {
        let config = sandbox_config(host, pod, attempt)?;
        directories::create(Path::new(&config.log_directory), directories::PRIVATE)
            .map_err(|error| error.to_string())?;
        let processes = host.options.max_pod_processes;
        host.cgroups
            .set_pod(pod, processes)
            .map_err(|error| format!("failed to ensure that the pod cgroup exists: {error}"))?;
        host.share_processors();
        let handler = host.runtime_handler(pod).await?;
        if pod.pointer("/spec/hostUsers").is_some_and(|of_node| of_node == false) {
            host.check_own_users(&handler).await?;
        }
        host.runtime.run_sandbox(config, &handler).await.map_err(|status| image::rpc_text(&status))
    };
    match made.await {
        Ok(_) => Ok(()),
        Err(error) => {
            let message = format!("Failed to create pod sandbox: {error}");
            host.events.event(pod, Kind::Warning, "FailedCreatePodSandBox", message.clone());
            Err(trouble("", message))
        }
    }
}

/// What a container is started in.
pub struct Place<'a> {
    pub pod: &'a Object,
    pub observed: &'a Observed,
    pub volumes: &'a Volumes,
}

/// Pulls, makes and starts one container, and runs its `postStart`.
pub async fn container(host: &Host, place: &Place<'_>, name: &str, memory: &mut Memory) -> Result<(), Trouble> {
    let Place { pod, observed, .. } = place;
    let Some((role, container)) = spec::container(pod, name) else { return Ok(()) };
    let Some(sandbox) = observed.usable_sandbox(spec::is_host_network(pod)) else { return Ok(()) };
    let part = part(pod, name);
    let failed = |reason: &'static str, message: String| {
        host.events.event_at(pod, &part, Kind::Warning, "Failed", format!("Error: {message}"));
        trouble(reason, message)
    };

    support::check_container(pod, container)
        .map_err(|error| failed("CreateContainerConfigError", error.to_string()))?;
    let last = observed.latest(name);
    if let Some(last) = last.filter(|last| last.finished != Time(0) && role != Role::Ephemeral) {
        let next = Backoff::next(memory.restarts.get(name), last.finished, Time::now());
        memory
            .restarts
            .insert(name.to_owned(), Backoff { delay: next.delay.min(host.options.restart_longest), ..next });
    }
    let sandbox_config =
        sandbox_config(host, pod, sandbox.attempt).map_err(|error| failed("CreateContainerConfigError", error))?;
    let image = match image::ensure(host, pod, container, &sandbox_config, memory).await {
        Ok(image) => image,
        Err(trouble) => {
            host.events.event_at(pod, &part, Kind::Warning, "Failed", format!("Error: {}", trouble.reason));
            return Err(trouble);
        }
    };

    let volumes = &storage::with_images(host, pod, container, place.volumes, &sandbox_config, memory).await?;
    let place = &Place { volumes, ..*place };

    if let Some(gate) = host.options.network_gate.as_ref().filter(|_| !spec::is_host_network(pod)) {
        gate.pass(pod, &sandbox.addresses).await.map_err(|error| failed("NetworkNotReady", error))?;
    }
    let restarts = last.map_or_else(|| earlier_logs(&sandbox_config.log_directory, name), |last| last.restarts + 1);
    let config = self::config(host, place, container, &image, restarts, &sandbox.addresses).await;
    let mut config = config.map_err(|error| failed("CreateContainerConfigError", error))?;
    storage::add_groups(&mut config, volumes);
    let logs = Path::new(&sandbox_config.log_directory).join(name);
    directories::create(&logs, directories::PRIVATE)
        .map_err(|error| failed("CreateContainerConfigError", error.to_string()))?;
    let log = Path::new(&sandbox_config.log_directory).join(&config.log_path);

    let signal = config.stop_signal;
    let created = host.runtime.create_container(&sandbox.id, config, sandbox_config).await;
    let id = created.map_err(|status| failed("CreateContainerError", status.message().to_owned()))?;
    check_stop_signal(host, &id, signal).await.map_err(|error| failed("CreateContainerConfigError", error))?;
    host.events.event_at(pod, &part, Kind::Normal, "Created", "Container created");
    let started = host.runtime.start_container(&id).await;
    started.map_err(|status| failed("RunContainerError", status.message().to_owned()))?;
    host.events.event_at(pod, &part, Kind::Normal, "Started", "Container started");
    host.link_log(pod, name, &id, &log);

    if let Some(handler) = container.pointer("/lifecycle/postStart") {
        let address = sandbox.addresses.first().map(String::as_str);
        if let Err(error) = hooks::run(host, pod, container, &id, address, handler).await {
            host.events.event_at(pod, &part, Kind::Warning, "FailedPostStartHook", "PostStartHook failed");
            let because = super::plan::StopReason::Unknown;
            let stopped = super::stop::container(host, pod, &id, name, address, "FailedPostStartHook", because).await;
            if let Err(status) = stopped {
                tracing::warn!(error = %status.message(), pod = pod.name(), container = name, "container not stopped");
            }
            return Err(trouble("PostStartHookError", error));
        }
    }
    Ok(())
}

/// A runtime does not announce support for `stopSignal`; one that has it shows the signal in the container's status.
async fn check_stop_signal(host: &Host, id: &str, signal: i32) -> Result<(), String> {
    let text = |status| image::rpc_text(&status);
    if signal == 0 || host.runtime.container_status(id).await.map_err(text)?.stop_signal == signal {
        return Ok(());
    }
    host.runtime.remove_container(id).await.map_err(text)?;
    Err("lifecycle.stopSignal is not supported by the container runtime".into())
}

/// A runtime that forgot its containers would write over their logs.
fn earlier_logs(folder: &str, container: &str) -> u32 {
    let logs = fs::read_dir(Path::new(folder).join(container)).into_iter().flatten().flatten();
    let numbers = logs.filter_map(|log| log.file_name().to_str()?.split('.').next()?.parse::<u32>().ok());
    numbers.max().map_or(0, |last| last + 1)
}

async fn config(
    host: &Host,
    place: &Place<'_>,
    container: &Object,
    image: &cri::Image,
    restarts: u32,
    addresses: &[String],
) -> Result<cri::ContainerConfig, String> {
    let Place { pod, observed, volumes } = place;
    let addresses = if spec::is_host_network(pod) { &host.node_addresses } else { addresses };
    let (config_maps, secrets) = environment::references(container);
    let mut sources = storage::fetch(host, pod.namespace(), &config_maps, &secrets).await?;
    sources.volumes = volumes.iter().map(|(name, mounted)| (name.clone(), mounted.path.clone())).collect();
    // A static pod may be the API server.
    if !manifest::is_static(pod) {
        host.services.synced().await;
    }
    let links = pod.pointer("/spec/enableServiceLinks").is_none_or(|links| links != false);
    let services = environment::of_services(&host.services.list(""), pod.namespace(), links);
    let variables = environment::variables(pod, container, &services, &sources, &host.facts(addresses.to_vec()))?;
    let mut mounts = mounts(host, pod, container, volumes, &variables, addresses)?;
    if container.items("/volumeMounts").iter().any(config::wants_recursive_read_only) {
        let features = host.handler_features(&host.runtime_handler(pod).await?).await?;
        config::set_recursive_read_only(container, &mut mounts, features.recursive_read_only_mounts)?;
    }
    let target = container.text("/targetContainerName");
    let target: Option<&Container> = match target {
        "" => None,
        name => Some(observed.latest(name).ok_or_else(|| format!("target container {name} has not been created"))?),
    };
    let mut config = config::container(Making {
        pod,
        container,
        restarts,
        image,
        variables: &variables,
        mounts,
        target: target.map(|target| target.id.clone()),
        machine_memory: host.machine.memory,
        options: &host.options,
    })?;
    if let Some(limits) = config.linux.as_mut().and_then(|linux| linux.resources.as_mut()) {
        *limits = host.container_limits(pod, container);
    }
    Ok(config)
}

fn mounts(
    host: &Host,
    pod: &Object,
    container: &Object,
    volumes: &Volumes,
    variables: &std::collections::BTreeMap<String, String>,
    addresses: &[String],
) -> Result<Vec<cri::Mount>, String> {
    let (name, mut mounts) = (container.text("/name"), Vec::new());
    for (index, mount) in container.items("/volumeMounts").iter().enumerate() {
        let volume = mount.text("/name");
        let mounted = volumes.get(volume);
        let mounted =
            mounted.ok_or_else(|| format!("cannot find volume \"{volume}\" to mount into container \"{name}\""))?;
        let path = subpath::of_mount(mount, variables)?;
        let source = if path.is_empty() || mounted.image.is_some() {
            mounted.path.clone()
        } else {
            subpath::mount(&host.options, pod, name, index, (volume, mounted), &path)?
        };
        mounts.push(mounted.complete(config::mount(mount, &source, mounted.read_only), path));
    }
    let folder = config::pod_directory(&host.options, pod.uid());
    let taken = |path: &str, mounts: &[cri::Mount]| mounts.iter().any(|mount| mount.container_path == path);
    let own = |path: &str, source: &Path| cri::Mount {
        container_path: path.to_owned(),
        host_path: source.to_string_lossy().into_owned(),
        selinux_relabel: true,
        ..Default::default()
    };
    let text = |error: std::io::Error| error.to_string();
    fs::create_dir_all(&folder).map_err(text)?;
    if !taken("/etc/hosts", &mounts) {
        let node =
            if spec::is_host_network(pod) { fs::read_to_string("/etc/hosts").map_err(text)? } else { String::new() };
        let file = folder.join("etc-hosts");
        fs::write(&file, hosts::file(pod, addresses, &host.options.cluster_domain, &node)).map_err(text)?;
        fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o644)).map_err(text)?;
        mounts.push(own("/etc/hosts", &file));
    }
    let message = container.text("/terminationMessagePath");
    if !message.is_empty() {
        let folder = folder.join("containers").join(name);
        fs::create_dir_all(&folder).map_err(text)?;
        let file = folder.join(format!("{:08x}", rand::random::<u32>()));
        fs::write(&file, "").map_err(text)?;
        // The container's user is not ours.
        fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o666)).map_err(text)?;
        mounts.push(own(message, &file));
    }
    Ok(mounts)
}
