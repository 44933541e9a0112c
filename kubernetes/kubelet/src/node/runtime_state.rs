//! Whether the container runtime and its network are ready.

use std::time::Duration;

use tokio::sync::watch;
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
    pub async fn of(runtime: &Runtime) -> Self {
        let response = tokio::time::timeout(MAX_WAIT, runtime.status()).await;
        let status = match response.unwrap_or_else(|late| Err(Status::deadline_exceeded(late.to_string()))) {
            Ok(response) => response.status.unwrap_or_default(),
            Err(status) => {
                tracing::debug!(error = %status.message(), "the runtime does not respond");
                let runtime = Some("container runtime is down".to_owned());
                return Self { network: runtime.clone(), runtime };
            }
        };
        let error = |kind: &str| match status.conditions.iter().find(|condition| condition.r#type == kind) {
            Some(condition) if condition.status => None,
            Some(condition) => {
                let (reason, message) = (&condition.reason, &condition.message);
                Some(format!("{kind}=false reason:{reason} message:{message}"))
            }
            None => Some(format!("{kind} is not reported")),
        };
        let not_ready = error("RuntimeReady").map(|error| format!("container runtime not ready: {error}"));
        Self {
            runtime: not_ready.or_else(|| runtime.pleg_error().map(str::to_owned)),
            network: error("NetworkReady").map(|error| format!("container runtime network not ready: {error}")),
        }
    }
}

/// Keeps `state` up to date until the caller drops the future.
pub async fn monitor_runtime(runtime: Runtime, state: watch::Sender<RuntimeState>) {
    loop {
        let now = RuntimeState::of(&runtime).await;
        let interval = if now == RuntimeState::default() { READY_INTERVAL } else { NOT_READY_INTERVAL };
        let before = state.borrow().runtime.clone();
        match (&before, &now.runtime) {
            (None, Some(error)) => warn!(error, "the container runtime is not ready; containers go on running"),
            (Some(_), None) => info!("the container runtime is ready"),
            _ => {}
        }
        state.send_if_modified(|state| std::mem::replace(state, now.clone()) != now);
        tokio::time::sleep(interval).await;
    }
}
