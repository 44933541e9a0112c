//! How containers end: hook, signal, and the end of their patience.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use api_client::Kind;
use futures::future::join_all;
use schema::{Object, ObjectExt};
use tokio::{sync::watch, time::Instant};
use tonic::Status;

use super::{
    hooks,
    observed::{Container, Observed},
    plan::StopReason,
    spec::{self, Role},
    worker::part,
};
use crate::host::Host;

/// Seconds that every container gets.
const LEAST: u64 = 2;
const DEFAULT: i64 = 30;

/// Of each container that is being stopped, when that began. Another try with less patience goes on from there, and runs no
/// hook again.
pub type Begun = HashMap<String, Instant>;

pub fn pod_grace(pod: &Object) -> i64 {
    let grace = pod.int("/metadata/deletionGracePeriodSeconds");
    grace.or_else(|| pod.int("/spec/terminationGracePeriodSeconds")).unwrap_or(DEFAULT)
}

fn grace_after(pod: &Object, container: &Object, because: StopReason) -> i64 {
    let probe = match because {
        StopReason::LivenessProbe => container.int("/livenessProbe/terminationGracePeriodSeconds"),
        StopReason::StartupProbe => container.int("/startupProbe/terminationGracePeriodSeconds"),
        StopReason::RestartAll => Some(0),
        StopReason::Changed | StopReason::Unknown => None,
    };
    probe.filter(|_| !pod.is_deleted()).unwrap_or_else(|| pod_grace(pod))
}

/// One container of a pod that goes on.
pub async fn container(
    host: &Host,
    pod: &Object,
    id: &str,
    name: &str,
    address: Option<&str>,
    message: &str,
    because: StopReason,
) -> Result<(), Status> {
    let nothing = Object::Null;
    let spec = spec::container(pod, name).map_or(&nothing, |(_, container)| container);
    host.events.event_at(pod, &part(pod, name), Kind::Normal, "Killing", message);
    let grace = grace_after(pod, spec, because);
    let left = pre_stop(host, pod, spec, id, address, grace, Instant::now()).await;
    host.runtime.stop_container(id, if because == StopReason::RestartAll { Duration::ZERO } else { left }).await
}

/// Runs the hook if there is one and time for it, and gives what is left of the time.
async fn pre_stop(
    host: &Host,
    pod: &Object,
    container: &Object,
    id: &str,
    address: Option<&str>,
    grace: i64,
    begun: Instant,
) -> Duration {
    let grace = Duration::from_secs(u64::try_from(grace).unwrap_or(0));
    let left = || grace.saturating_sub(begun.elapsed());
    if let Some(handler) = container.pointer("/lifecycle/preStop")
        && !left().is_zero()
    {
        let hook = hooks::run(host, pod, container, id, address, handler);
        if let Ok(Err(error)) = tokio::time::timeout(left(), hook).await {
            tracing::debug!(%error, pod = pod.name(), "preStop");
            let part = part(pod, container.text("/name"));
            host.events.event_at(pod, &part, Kind::Warning, "FailedPreStopHook", "PreStopHook failed");
        }
    }
    left().max(Duration::from_secs(LEAST))
}

/// All containers at once, but sidecars' signals come after the regular containers have gone, the last sidecar first.
/// Then the sandboxes, dead ones too: only stopping a sandbox releases its address. Their ids are added to `stopped`.
pub async fn all(
    host: &Host,
    pod: &Object,
    observed: &Observed,
    grace: i64,
    begun: &mut Begun,
    stopped: &mut HashSet<String>,
) -> Result<(), Status> {
    let running: Vec<&Container> = observed.containers.iter().filter(|container| container.may_run()).collect();
    let address = observed.sandboxes.first().and_then(|sandbox| sandbox.addresses.first()).map(String::as_str);
    let sidecars: Vec<&str> = spec::containers(pod)
        .filter(|(role, _)| *role == Role::Sidecar)
        .map(|(_, container)| container.text("/name"))
        .collect();
    let rank = |name: &str| sidecars.iter().position(|sidecar| *sidecar == name);
    let (ended, _) = watch::channel(Vec::<String>::new());
    let nothing = Object::Null;

    let stops = running.iter().map(|container| {
        let again = begun.contains_key(&container.id);
        let since = *begun.entry(container.id.clone()).or_insert_with(Instant::now);
        if !again {
            let message = format!("Stopping container {}", container.name);
            host.events.event_at(pod, &part(pod, &container.name), Kind::Normal, "Killing", message);
        }
        let before: Vec<String> = running
            .iter()
            .filter(|other| match (rank(&container.name), rank(&other.name)) {
                (Some(own), Some(other)) => other > own,
                (Some(_), None) => true,
                (None, _) => false,
            })
            .map(|other| other.id.clone())
            .collect();
        let (ended, mut gone) = (ended.clone(), ended.subscribe());
        let spec = spec::container(pod, &container.name).map_or(&nothing, |(_, container)| container);
        async move {
            let hook = if again { &Object::Null } else { spec };
            let mut left = pre_stop(host, pod, hook, &container.id, address, grace, since).await;
            let wait = Instant::now();
            let all_gone = gone.wait_for(|gone| before.iter().all(|id| gone.contains(id)));
            let _ = tokio::time::timeout(left, all_gone).await;
            left = left.saturating_sub(wait.elapsed()).max(Duration::from_secs(LEAST));
            let stopped = host.runtime.stop_container(&container.id, left).await;
            ended.send_modify(|ended| ended.push(container.id.clone()));
            stopped
        }
    });
    let stops: Vec<_> = stops.collect();
    for stopped in join_all(stops).await {
        stopped?;
    }
    for sandbox in &observed.sandboxes {
        if sandbox.ready || !stopped.contains(&sandbox.id) {
            host.runtime.stop_sandbox(&sandbox.id).await?;
            stopped.insert(sandbox.id.clone());
        }
    }
    Ok(())
}
