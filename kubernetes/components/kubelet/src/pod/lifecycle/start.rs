//! Creates a pod's sandbox, and pulls, creates and starts its containers.

use std::{
    fmt::Display,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use api_client::Kind;
use api_types::{
    ApiObject,
    core::{Container, Pod},
};
use tracing::warn;

use super::{device_edits, hooks, plan::StopReason, runtime_features, stop};
use crate::{
    blocking,
    host::Host,
    node::resolver,
    pod::{
        cri_config::{self, ContainerInputs, dns, environment, mounts, resources, user_namespace},
        image, log_links, restart_all,
        state::{SyncError, WorkerState},
        support, volumes,
    },
    runtime::{RpcError, cri, labels, observed::Observed},
    spec::{self, Role, references::References},
    time::Time,
    volume::{self, Volumes, directories, manager},
};

/// The wait after an error that may be temporary, such as a missing ConfigMap or a busy runtime.
const RETRY: Duration = Duration::from_secs(5);
const CONFIG_ERROR: &str = "CreateContainerConfigError";

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Config(#[from] cri_config::Error),
    #[error(transparent)]
    Environment(#[from] environment::Error),
    #[error(transparent)]
    Devices(#[from] device_edits::Error),
    #[error(transparent)]
    Resolver(#[from] resolver::Error),
    #[error(transparent)]
    Feature(#[from] runtime_features::Error),
    #[error(transparent)]
    Sources(#[from] volumes::sources::Error),
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("failed to ensure that the pod cgroup exists: {0}")]
    Cgroup(#[source] io::Error),
    #[error("target container {0} has not been created")]
    MissingTarget(String),
}

fn sync_error(reason: &'static str, message: String) -> SyncError {
    SyncError { reason, message, retry_at: Time::now() + RETRY }
}

/// The result is deterministic, so containers that are created after a kubelet restart get the same configuration.
fn sandbox_config(host: &Host, pod: &Pod, attempt: u32) -> Result<cri::PodSandboxConfig, Error> {
    let resolv_conf = resolver::for_pod(&host.options, pod.spec.host_network)?;
    let settings = dns::Settings {
        resolv_conf: resolv_conf.as_deref(),
        cluster_dns: &host.options.cluster_dns,
        cluster_domain: &host.options.cluster_domain,
    };
    let (dns, warnings) = dns::of_pod(pod, &settings);
    for (reason, message) in warnings {
        host.events.record(pod, Kind::Warning, reason, message);
    }
    let users = user_namespace::of_pod(&host.options, pod)?;
    Ok(cri_config::sandbox(pod, attempt, dns, host.cgroups.cgroup_parent(pod), users.as_ref(), &host.options)?)
}

pub async fn sandbox(host: &Host, pod: &Pod, attempt: u32, state: &WorkerState) -> Result<(), SyncError> {
    Box::pin(host.dra.prepare(pod)).await.map_err(|error| {
        let message = format!("Failed to prepare dynamic resources: {error}");
        host.events.record(pod, Kind::Warning, "FailedPrepareDynamicResources", &message);
        sync_error("", message)
    })?;
    run_sandbox(host, pod, attempt, state).await.map_err(|error| {
        let message = format!("Failed to create pod sandbox: {error}");
        host.events.record(pod, Kind::Warning, "FailedCreatePodSandBox", &message);
        sync_error("", message)
    })
}

async fn run_sandbox(host: &Host, pod: &Pod, attempt: u32, state: &WorkerState) -> Result<(), Error> {
    user_namespace::allocate(&host.options, pod).await?;
    let config = sandbox_config(host, pod, attempt)?;
    create_log_directory(config.log_directory.clone().into()).await?;
    host.cgroups.set_pod(pod, host.options.max_pod_processes).map_err(Error::Cgroup)?;
    host.update_qos_cgroups();
    let handler = runtime_features::handler(host, pod).await?;
    if pod.spec.host_users == Some(false) {
        runtime_features::check_user_namespaces(host, &handler).await?;
    }
    // containerd kills `runc create` when the call is cancelled, which leaves `runc init` and its cgroups behind.
    let _uninterruptible = state.uninterruptible.lock().await;
    host.runtime.run_sandbox(config, &handler).await.map_err(RpcError)?;
    Ok(())
}

/// Pulls the image, creates and starts the container, and runs its `postStart` hook.
pub async fn container(
    host: &Host,
    pod: &Pod,
    observed: &Observed,
    pod_volumes: &volumes::PodVolumes,
    name: &str,
    state: &mut WorkerState,
) -> Result<(), SyncError> {
    let Some((role, container)) = spec::container(pod, name) else { return Ok(()) };
    let Some(sandbox) = observed.usable_sandbox(pod.spec.host_network) else { return Ok(()) };
    let record_failure = |error: &dyn Display| {
        host.container_event(pod, name, Kind::Warning, "Failed", format!("Error: {error}"));
    };
    let failed = |reason: &'static str, error: &dyn Display| {
        record_failure(error);
        sync_error(reason, error.to_string())
    };

    support::check_container(pod, container).map_err(|error| failed(CONFIG_ERROR, &error))?;
    let last = observed.latest(name);
    if let Some(last) = last.filter(|last| last.finished != Time(0) && role != Role::Ephemeral) {
        state.record_restart(container, last, host.options.restart_longest, Time::now());
    }
    let sandbox_config = sandbox_config(host, pod, sandbox.attempt).map_err(|error| failed(CONFIG_ERROR, &error))?;
    let request = image::Request { container: name, image: &container.image, policy: &container.image_pull_policy };
    let image = image::ensure(host, pod, &request, &sandbox_config, state).await;
    let image = image.inspect_err(|error| record_failure(&error.reason))?;
    let volumes =
        volumes::with_image_volumes(host, pod, container, &pod_volumes.mounted, &sandbox_config, state).await?;

    if let Some(gate) = host.options.network_gate.as_ref().filter(|_| !pod.spec.host_network) {
        gate.pass(pod, &sandbox.addresses).await.map_err(|error| failed("NetworkNotReady", &error))?;
    }
    let log_directory = Path::new(&sandbox_config.log_directory);
    let logged = create_log_directory(log_directory.join(name)).await.map_err(|error| failed(CONFIG_ERROR, &error))?;
    let restarts = last.map_or_else(|| restarts_from_logs(&logged), |last| last.restarts + 1);
    let config = container_config(host, pod, container, observed, &volumes, &image, restarts).await;
    let config = config.map_err(|error| failed(CONFIG_ERROR, &error))?;
    let log = log_directory.join(&config.log_path);
    let signal = config.stop_signal;

    let _starting = volume::gate::start(pod.uid(), &pod_volumes.local_path_volumes()).await;
    // The runtime reports a start that is cancelled halfway as a failure of the container, with exit code 128.
    let uninterruptible = state.uninterruptible.lock().await;
    let created = host.runtime.create_container(&sandbox.id, config, sandbox_config).await;
    let id = created.map_err(|status| failed("CreateContainerError", &status.message()))?;
    runtime_features::check_stop_signal(host, &id, signal).await.map_err(|error| failed(CONFIG_ERROR, &error))?;
    host.container_event(pod, name, Kind::Normal, "Created", "Container created");
    host.runtime.start_container(&id).await.map_err(|status| failed("RunContainerError", &status.message()))?;
    host.devices.container_started();
    host.container_event(pod, name, Kind::Normal, "Started", "Container started");
    log_links::create(&host.options, pod, name, &id, log).await;
    drop(uninterruptible);
    post_start(host, pod, container, &id, observed.pod_address()).await
}

/// Runs the hook if there is one, and stops the container if it fails.
async fn post_start(
    host: &Host,
    pod: &Pod,
    container: &Container,
    id: &str,
    address: Option<&str>,
) -> Result<(), SyncError> {
    let handler = container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.post_start.as_ref());
    let Some(handler) = handler else { return Ok(()) };
    let Err(error) = hooks::run(host, pod, container, id, address, handler).await else { return Ok(()) };
    let name = container.name.as_str();
    let reason = "FailedPostStartHook";
    host.container_event(pod, name, Kind::Warning, reason, "PostStartHook failed");
    if let Err(status) = stop::container(host, pod, id, name, address, reason, StopReason::Unknown).await {
        warn!(error = %status.message(), pod = pod.name(), container = name, "cannot stop the container");
    }
    Err(sync_error("PostStartHookError", error.to_string()))
}

/// Returns the names of the files that are already in it.
async fn create_log_directory(directory: PathBuf) -> io::Result<Vec<String>> {
    let own = directory.clone();
    let create = move || directories::create(&own, directories::PRIVATE).and_then(|_| directories::names(&own));
    blocking::on_path(&directory, create).await
}

/// If the runtime has lost its containers, the restart count continues after the existing logs, so that none of them is
/// overwritten.
fn restarts_from_logs(logs: &[String]) -> u32 {
    let numbers = logs.iter().filter_map(|log| log.split('.').next()?.parse::<u32>().ok());
    numbers.max().map_or(0, |last| last + 1)
}

/// Gathers the inputs for [`cri_config::container`]. `observed` must have a usable sandbox.
async fn container_config(
    host: &Host,
    pod: &Pod,
    container: &Container,
    observed: &Observed,
    volumes: &Volumes,
    image: &cri::Image,
    restarts: u32,
) -> Result<cri::ContainerConfig, Error> {
    let sandbox = observed.sandboxes.first().filter(|_| !pod.spec.host_network);
    let addresses = sandbox.map_or(&host.node_addresses, |sandbox| &sandbox.addresses);
    // A static pod must not wait for the API server: it may be the API server.
    if !spec::is_static(pod) {
        host.services.synced().await;
    }
    let links = pod.spec.enable_service_links != Some(false);
    let services = environment::of_services(&host.services.list(""), pod.namespace(), links)?;
    let context = host.downward_context(addresses.clone());
    let sources = volumes::sources::fetch(&host.objects, pod.namespace(), &References::of_container(container)).await?;
    let own = (pod.clone(), container.clone(), volumes.clone());
    // A `fileKeyRef` is read from a volume.
    let read = move || {
        let (pod, container, volumes) = &own;
        let inputs = environment::Inputs { services: &services, sources: &sources, volumes, context: &context };
        environment::variables(pod, container, &inputs).map_err(Error::from)
    };
    let what = format!("Reading the environment of container \"{}\"", container.name);
    let read = manager::for_pod(pod.uid(), "~environment", read);
    let mut variables = manager::report_if_slow(&host.events, pod, "FailedMount", &what, read).await?;
    let edits = device_edits::of_container(host, pod, container).await?;
    edits.add_variables(&mut variables);
    let mut mounts = mounts::of_container(host, pod, container, volumes, &variables, addresses).await?;
    if container.volume_mounts.iter().any(mounts::wants_recursive_read_only) {
        let features = runtime_features::of_handler(host, &runtime_features::handler(host, pod).await?).await?;
        mounts::set_recursive_read_only(container, &mut mounts, features.recursive_read_only_mounts)?;
    }
    let target = container.target_container_name.non_empty().map(|name| {
        observed.latest(name).map(|target| target.id.clone()).ok_or_else(|| Error::MissingTarget(name.into()))
    });
    let mut config = cri_config::container(ContainerInputs {
        pod,
        container,
        restarts,
        image,
        variables: &variables,
        mounts,
        target: target.transpose()?,
        resources: resources::on_node(host, pod, container),
        options: &host.options,
    })?;
    mounts::add_volume_groups(&mut config, volumes);
    edits.apply(&mut config);
    if let Some(round) = restart_all::round(pod, observed) {
        config.annotations.insert(labels::RESTART_ROUND.into(), round.0.to_string());
    }
    config.devices.extend(mounts::devices(container, volumes)?);
    Ok(config)
}
