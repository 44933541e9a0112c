//! A join waits for its server: automation runs the command once, perhaps while the server restarts.

use std::{io, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, error::Elapsed, sleep};

/// As in kubeadm.
const PATIENCE: Duration = Duration::from_secs(300);
pub const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// No server can answer yet.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unanswered(pub String);

/// Repeats `request` while the server cannot be reached or cannot answer, for a limited time.
pub async fn until_answered<T, F: Future<Output = anyhow::Result<T>>>(request: impl Fn() -> F) -> anyhow::Result<T> {
    let deadline = Instant::now() + PATIENCE;
    let mut last_logged = String::new();
    loop {
        let message = match request().await {
            Err(error) if is_unanswered(&error) && Instant::now() < deadline => format!("{error:#}"),
            result => return result,
        };
        if message != last_logged {
            tracing::warn!("{message}; trying again");
            last_logged = message;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Asks all servers at once, and returns the first success. Without one, it returns a refusal if there is any.
pub async fn first_success<'a, T, F: Future<Output = anyhow::Result<T>>>(
    servers: &'a [String],
    request: impl Fn(&'a str) -> F,
) -> anyhow::Result<T> {
    let mut results: FuturesUnordered<F> = servers.iter().map(|server| request(server)).collect();
    let mut refusal = None;
    let mut causes = Vec::new();
    while let Some(result) = results.next().await {
        match result {
            Ok(answer) => return Ok(answer),
            Err(error) if is_unanswered(&error) => causes.push(format!("{error:#}")),
            Err(error) => refusal = Some(error),
        }
    }
    // A message is logged again when it changes.
    causes.sort();
    Err(refusal.unwrap_or_else(|| Unanswered(causes.join("; ")).into()))
}

pub fn is_unanswered(error: &anyhow::Error) -> bool {
    if let Some(error) = error.downcast_ref::<api_client::Error>() {
        return matches!(error, api_client::Error::Transport(_)) || matches!(error.code(), Some(429 | 500..));
    }
    // A certificate that is refused arrives as `InvalidData`.
    let is_network = |error: &io::Error| error.kind() != io::ErrorKind::InvalidData;
    error.is::<Elapsed>() || error.is::<Unanswered>() || error.downcast_ref().is_some_and(is_network)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn waited(error: fn() -> anyhow::Error) -> Duration {
        let began = Instant::now();
        until_answered(|| async { Err::<(), _>(error().context("server")) }).await.unwrap_err();
        began.elapsed()
    }

    fn status(code: u16) -> anyhow::Error {
        api_client::Error::from_status(code, serde_json::json!({})).into()
    }

    #[tokio::test(start_paused = true)]
    async fn a_join_waits_for_an_answer_but_not_after_a_refusal() {
        assert_eq!(waited(|| io::Error::from(io::ErrorKind::ConnectionRefused).into()).await, PATIENCE);
        assert_eq!(waited(|| status(503)).await, PATIENCE);
        assert_eq!(waited(|| status(401)).await, Duration::ZERO);
    }

    #[tokio::test]
    async fn one_server_of_a_list_is_enough() {
        let ask = async |servers: &[&str]| {
            let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
            let request = async |server: &str| match server {
                "hangs" => std::future::pending().await,
                "200" => Ok(()),
                code => Err(status(code.parse().unwrap())),
            };
            first_success(&servers, request).await.map_err(|error| is_unanswered(&error))
        };
        assert_eq!(ask(&["hangs", "401", "503", "200"]).await, Ok(()));
        assert_eq!(ask(&["503", "401", "503"]).await, Err(false));
        assert_eq!(ask(&["503", "503"]).await, Err(true));
    }
}
