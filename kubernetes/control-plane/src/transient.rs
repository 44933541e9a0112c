//! Errors that pass by themselves, such as those of an election or a stalled disk. A start or a join waits them out.

use std::time::Duration;

use client::EtcdError;
use tokio::time::{Instant, sleep};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a join waits for the other servers at each step.
const JOIN_PATIENCE: Duration = Duration::from_secs(60);

/// Another server did not answer, or its store could not.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(pub String);

/// Whether the cause is a store that cannot answer at the moment, be it asked directly or through the API server.
pub fn is_from_store(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| match (cause.downcast_ref(), cause.downcast_ref()) {
        (Some(apiserver::Status { code, message, .. }), _)
        | (_, Some(api_client::Error::Status { code, message, .. })) => {
            // The API server passes the store's errors on as their text.
            matches!(code, 429 | 503 | 504)
                || EtcdError::from_message(message).is_some_and(|error| is_passing(&client::Error::Etcd(error)))
        }
        _ => cause.downcast_ref().is_some_and(is_passing),
    })
}

fn is_passing(error: &client::Error) -> bool {
    error.is_transient() || matches!(error, client::Error::Etcd(EtcdError::NotLeader | EtcdError::LearnerNotReady))
}

/// Repeats a step of the start for as long as the store cannot answer.
pub async fn wait_for_store<T, F: Future<Output = anyhow::Result<T>>>(step: impl Fn() -> F) -> anyhow::Result<T> {
    retry(is_from_store, step).await
}

/// Repeats a request of a join while the other server is [`Unavailable`], for a limited time.
pub(crate) async fn wait_for_server<T, F: Future<Output = anyhow::Result<T>>>(
    request: impl Fn() -> F,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + JOIN_PATIENCE;
    retry(|error| error.is::<Unavailable>() && Instant::now() < deadline, request).await
}

async fn retry<T, F: Future<Output = anyhow::Result<T>>>(
    is_transient: impl Fn(&anyhow::Error) -> bool,
    step: impl Fn() -> F,
) -> anyhow::Result<T> {
    let mut last_logged = String::new();
    loop {
        let message = match step().await {
            Err(error) if is_transient(&error) => format!("{error:#}"),
            result => return result,
        };
        if message != last_logged {
            tracing::warn!("{message}; trying again");
            last_logged = message;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use anyhow::anyhow;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_start_waits_for_the_store_but_not_for_a_refusal() {
        let errors = RefCell::new(vec![
            anyhow!(apiserver::Error::Bootstrap(apiserver::Status::new(500, "", "a webhook has failed"))),
            anyhow!(client::Error::Timeout).context("store"),
            anyhow!(client::Error::Etcd(EtcdError::LeaderChanged)),
            anyhow!(apiserver::Error::Bootstrap(apiserver::Status::new(500, "", "etcdserver: no leader"))),
            anyhow!(api_client::Error::from_status(504, serde_json::json!({}))).context("--disable"),
        ]);
        let step = || async { Err::<(), _>(errors.borrow_mut().pop().unwrap()) };
        assert!(wait_for_store(step).await.unwrap_err().to_string().ends_with("a webhook has failed"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_join_gives_up_on_servers_that_stay_unavailable() {
        let attempts = Cell::new(0);
        let request = || async {
            attempts.set(attempts.get() + 1);
            Err::<(), _>(anyhow!(Unavailable("no majority".into())))
        };
        assert!(wait_for_store(|| wait_for_server(request)).await.is_err());
        assert!(attempts.get() > 100);
    }
}
