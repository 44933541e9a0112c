//! Errors that pass by themselves, such as those of an election or a stalled disk. A start or a join waits them out.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::halt::Halt;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a join waits for the other servers at each step.
const JOIN_PATIENCE: Duration = Duration::from_secs(60);

/// Another server did not answer, or its store could not.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(pub String);

/// Repeats a step of the start for as long as the store cannot answer.
pub async fn wait_for_store<T, F: Future<Output = Result<T, Halt>>>(step: impl Fn() -> F) -> Result<T, Halt> {
    retry(|halt| if let Halt::StoreUnavailable(error) = halt { Some(format!("{error:#}")) } else { None }, step).await
}

/// Repeats a request of a join while the other server is [`Unavailable`], for a limited time.
pub(crate) async fn wait_for_server<T, F: Future<Output = anyhow::Result<T>>>(
    request: impl Fn() -> F,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + JOIN_PATIENCE;
    let is_transient = |error: &anyhow::Error| error.is::<Unavailable>() && Instant::now() < deadline;
    retry(|error| is_transient(error).then(|| format!("{error:#}")), request).await
}

/// `describe_transient` returns the message of an error that is worth another attempt.
async fn retry<T, E, F: Future<Output = Result<T, E>>>(
    describe_transient: impl Fn(&E) -> Option<String>,
    step: impl Fn() -> F,
) -> Result<T, E> {
    let mut last_logged = String::new();
    loop {
        let message = match step().await {
            Ok(done) => return Ok(done),
            Err(error) => describe_transient(&error).ok_or(error)?,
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
    use client::EtcdError;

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
        let step = || async { Err::<(), _>(Halt::from(errors.borrow_mut().pop().unwrap())) };
        let halt = wait_for_store(step).await.unwrap_err();
        assert!(matches!(halt, Halt::Failed(error) if error.to_string().ends_with("a webhook has failed")));
    }

    #[tokio::test(start_paused = true)]
    async fn a_join_gives_up_on_servers_that_stay_unavailable() {
        let attempts = Cell::new(0);
        let request = || async {
            attempts.set(attempts.get() + 1);
            Err::<(), _>(anyhow!(Unavailable("no majority".into())))
        };
        assert!(wait_for_store(|| async { wait_for_server(request).await.map_err(Halt::from) }).await.is_err());
        assert!(attempts.get() > 100);
    }
}
