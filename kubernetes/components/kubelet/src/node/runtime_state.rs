//! Whether the container runtime and its network are ready.

use std::time::Duration;

use ::host::failures::{self, Tracker};
use tokio::{sync::watch, time::Instant};
use tonic::Status;
use tracing::{info, warn};

use crate::runtime::Runtime;

/// The runtime has no event for a network that has become ready, and the first pods wait for it.
const NOT_READY_INTERVAL: Duration = Duration::from_millis(100);
const READY_INTERVAL: Duration = Duration::from_secs(5);
/// A runtime that has not answered for this long is down (upstream's `maxWaitForContainerRuntime`).
const MAX_WAIT: Duration = Duration::from_secs(30);

/// Upstream's error message for each part that is not ready.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuntimeState {
    pub runtime: Option<String>,
    pub network: Option<String>,
}

impl RuntimeState {
    fn down() -> Self {
        let runtime = Some("container runtime is down".to_owned());
        Self { network: runtime.clone(), runtime }
    }

    pub async fn of(runtime: &Runtime) -> Self {
        let response = tokio::time::timeout(MAX_WAIT, runtime.status()).await;
        let status = match response.unwrap_or_else(|late| Err(Status::deadline_exceeded(late.to_string()))) {
            Ok(response) => response.status.unwrap_or_default(),
            Err(status) => {
                tracing::debug!(error = %status.message(), "the runtime does not respond");
                return Self::down();
            }
        };
        let error = |kind: &str| match status.conditions.iter().find(|condition| condition.r#type == kind) {
            Some(condition) if condition.status => None,
            Some(condition) => {
                let reason = &condition.reason;
                let message = &condition.message;
                Some(format!("{kind}=false reason:{reason} message:{message}"))
            }
            None => Some(format!("{kind} is not reported")),
        };
        let not_ready = error("RuntimeReady").map(|error| format!("container runtime not ready: {error}"));
        let no_network = error("NetworkReady").map(|error| format!("container runtime network not ready: {error}"));
        Self {
            runtime: not_ready.or_else(|| runtime.pleg_error().map(str::to_owned)),
            network: no_network.or_else(|| Some(format!("network rules not ready: {}", failures::of_network()?))),
        }
    }
}

/// Keeps `state` up to date until the caller drops the future.
pub async fn monitor_runtime(runtime: Runtime, state: watch::Sender<RuntimeState>) {
    let mut answered = Instant::now();
    let tracker = Tracker::new("container runtime");
    loop {
        let now = RuntimeState::of(&runtime).await;
        if now != RuntimeState::down() {
            answered = Instant::now();
        } else if answered.elapsed() < MAX_WAIT {
            // Containers keep serving while the runtime restarts, and a node that is not ready loses its traffic.
            tokio::time::sleep(NOT_READY_INTERVAL).await;
            continue;
        }
        let interval = if now == RuntimeState::default() { READY_INTERVAL } else { NOT_READY_INTERVAL };
        let before = state.borrow().runtime.clone();
        match (&before, &now.runtime) {
            (None, Some(error)) => warn!(error, "the container runtime is not ready; containers go on running"),
            (Some(_), None) => info!("the container runtime is ready"),
            _ => {}
        }
        tracker.set(Vec::from_iter(now.runtime.clone()));
        state.send_if_modified(|state| std::mem::replace(state, now.clone()) != now);
        tokio::time::sleep(interval).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_runtime_that_refuses_connections_gets_time_to_restart() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = Runtime::new(directory.path().join("absent").to_str().unwrap()).unwrap();
        let (sender, mut state) = watch::channel(RuntimeState::default());
        let began = Instant::now();
        tokio::select! {
            () = monitor_runtime(runtime, sender) => unreachable!(),
            changed = state.changed() => changed.unwrap(),
        }
        assert_eq!(state.borrow().runtime.as_deref(), Some("container runtime is down"));
        assert_eq!(began.elapsed().as_secs(), 30);
    }
}
