//! Stops containers gracefully: the `preStop` hook, then the stop signal, then SIGKILL when the grace period is over.

use std::{collections::HashMap, pin::pin, time::Duration};

use api_client::Kind;
use api_types::{
    ApiObject,
    core::{Container, Pod},
};
use futures::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tonic::Status;

use super::{hooks, plan::StopReason};
use crate::{
    host::Host,
    pod::state::WorkerState,
    runtime::observed::{Observed, RuntimeContainer},
    spec,
};

/// Every container gets at least this time between the stop signal and SIGKILL.
const MIN_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// When each container's stop began, by container id. A repeated stop with a shorter grace period counts from that
/// time, and does not run the hook again.
pub type StopTimes = HashMap<String, Instant>;

fn grace_period(pod: &Pod, container: Option<&Container>, reason: StopReason) -> i64 {
    let own = match reason {
        StopReason::LivenessProbe => {
            container.and_then(|container| container.liveness_probe.as_ref()?.termination_grace_period_seconds)
        }
        StopReason::StartupProbe => {
            container.and_then(|container| container.startup_probe.as_ref()?.termination_grace_period_seconds)
        }
        StopReason::RestartAll => Some(0),
        StopReason::Changed | StopReason::Unknown => None,
    };
    own.filter(|_| !pod.is_deleted()).unwrap_or_else(|| spec::grace_period(pod))
}

/// Stops one container of a pod that keeps running.
pub async fn container(
    host: &Host,
    pod: &Pod,
    id: &str,
    name: &str,
    address: Option<&str>,
    message: &str,
    reason: StopReason,
) -> Result<(), Status> {
    let container = spec::container(pod, name).map(|(_, container)| container);
    host.container_event(pod, name, Kind::Normal, "Killing", message);
    let grace = Grace { seconds: grace_period(pod, container, reason), since: Instant::now() };
    let stop =
        |left| host.runtime.stop_container(id, if reason == StopReason::RestartAll { Duration::ZERO } else { left });
    grace.run(pre_stop(host, pod, container, id, address), async {}, stop).await
}

/// Runs the container's hook if it has one.
async fn pre_stop(host: &Host, pod: &Pod, container: Option<&Container>, id: &str, address: Option<&str>) {
    if let Some(container) = container
        && let Some(handler) = container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.pre_stop.as_ref())
        && let Err(error) = hooks::run(host, pod, container, id, address, handler).await
    {
        tracing::debug!(%error, pod = pod.name(), "the preStop hook failed");
        host.container_event(pod, &container.name, Kind::Warning, "FailedPreStopHook", "PreStopHook failed");
    }
}

/// A grace period that has begun.
struct Grace {
    seconds: i64,
    since: Instant,
}

impl Grace {
    fn left(&self) -> Duration {
        Duration::from_secs(u64::try_from(self.seconds).unwrap_or(0)).saturating_sub(self.since.elapsed())
    }

    /// Waits for the `hook` and then for the container's `turn` while time is left, and calls `stop` with the rest.
    async fn run<F: Future>(
        self,
        hook: impl Future<Output = ()>,
        turn: impl Future<Output = ()>,
        stop: impl FnOnce(Duration) -> F,
    ) -> F::Output {
        // Dropping the hook kills its process. One that overruns ends only with its container, as upstream's does.
        let mut hook = pin!(hook);
        if !self.left().is_zero() {
            let _ = timeout(self.left(), &mut hook).await;
            let _ = timeout(self.left(), turn).await;
        }
        stop(self.left().max(MIN_GRACE_PERIOD)).await
    }
}

/// Stops all containers in parallel. Sidecars get their signal after the other containers have exited, in reverse
/// order. Then it stops the sandboxes, dead ones too, because only that releases their addresses, and adds their ids to
/// `state.stopped_sandboxes`.
pub async fn pod(
    host: &Host,
    pod: &Pod,
    observed: &Observed,
    grace: i64,
    stop_times: &mut StopTimes,
    state: &mut WorkerState,
) -> Result<(), Status> {
    let running: Vec<&RuntimeContainer> = observed.containers.iter().filter(|container| container.may_run()).collect();
    let sidecar_index = |name: &str| pod.spec.sidecars().position(|sidecar| sidecar.name == name);
    let exited = watch::Sender::new(Vec::<String>::new());

    let stops = running.iter().map(|container| {
        let repeated = stop_times.contains_key(&container.id);
        let since = *stop_times.entry(container.id.clone()).or_insert_with(Instant::now);
        if !repeated {
            let message = format!("Stopping container {}", container.name);
            host.container_event(pod, &container.name, Kind::Normal, "Killing", message);
        }
        let wait_for: Vec<&String> = running
            .iter()
            .filter(|other| match (sidecar_index(&container.name), sidecar_index(&other.name)) {
                (Some(own), Some(other)) => other > own,
                (Some(_), None) => true,
                (None, _) => false,
            })
            .map(|other| &other.id)
            .collect();
        let mut exits = exited.subscribe();
        let exited = &exited;
        let with_hook = spec::container(pod, &container.name).map(|(_, container)| container).filter(|_| !repeated);
        async move {
            let hook = pre_stop(host, pod, with_hook, &container.id, observed.pod_address());
            let turn = async { drop(exits.wait_for(|exited| wait_for.iter().all(|id| exited.contains(id))).await) };
            let stop = |left| host.runtime.stop_container(&container.id, left);
            let stopped = Grace { seconds: grace, since }.run(hook, turn, stop).await;
            exited.send_modify(|exited| exited.push(container.id.clone()));
            stopped
        }
    });
    let stops: Vec<_> = stops.collect();
    for stopped in join_all(stops).await {
        stopped?;
    }
    // A cancelled call would kill the CNI plugins halfway.
    let _uninterruptible = state.uninterruptible.lock().await;
    for sandbox in &observed.sandboxes {
        if sandbox.ready || !state.stopped_sandboxes.contains(&sandbox.id) {
            host.runtime.stop_sandbox(&sandbox.id).await?;
            state.stopped_sandboxes.insert(sandbox.id.clone());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hook_that_overruns_lives_on_and_the_stop_is_not_delayed() {
        let since = Instant::now();
        let (alive, process) = watch::channel(());
        let hook = async move {
            let _process = process;
            pending::<()>().await;
        };
        let stop = |left| ready((since.elapsed().as_secs(), left, alive.is_closed()));
        assert_eq!(Grace { seconds: 30, since }.run(hook, pending(), stop).await, (30, MIN_GRACE_PERIOD, false));
        assert!(alive.is_closed());
    }
}
