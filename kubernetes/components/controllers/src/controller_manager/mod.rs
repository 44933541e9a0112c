//! Starts the enabled controllers, each under its own service account, and optionally behind leader election.

mod accounts;
mod descriptors;
mod leader;
mod names;
mod options;

use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::{auth::tokens::KeyError, nodes::CidrError, runner};
pub use accounts::account_client;
pub use options::Options;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process may lead now. All work has stopped; [`run`] may be called again.
    #[error("leader lease lost")]
    LeaseLost,
    #[error("{0:?} is not in the list of known controllers")]
    UnknownController(String),
    #[error("the service account key cannot be used: {0}")]
    ServiceAccountKey(KeyError),
    #[error("the CA that signs certificates cannot be used: {0}")]
    Signer(pki::Error),
    #[error(transparent)]
    Cidr(CidrError),
}

/// The name of each controller, and the service account that it writes with. That is empty for the manager's own client.
pub fn known_controllers() -> impl Iterator<Item = (&'static str, &'static str)> {
    descriptors::ALL.iter().map(|descriptor| (descriptor.name, descriptor.account))
}

/// Runs the controllers until `stop`, then lets them finish their writes and releases the lease.
pub fn run(options: Options, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        options.check()?;
        for name in options.controllers.iter().map(|name| names::canonical(name)).filter(|name| names::is_absent(name))
        {
            tracing::warn!(controller = name, "not started: Rudder does not have this controller");
        }
        match &options.identity {
            Some(identity) => leader::run(&options, identity, stop).await,
            None => {
                run_controllers(&options, stop).await;
                Ok(())
            }
        }
    })
}

/// Runs the enabled controllers until `stop`.
async fn run_controllers(options: &Options, stop: CancellationToken) {
    let mut instances = Vec::new();
    for descriptor in
        descriptors::ALL.iter().filter(|descriptor| options.is_enabled(descriptor.name, descriptor.by_default))
    {
        let Some(controller) = (descriptor.new)(options) else {
            tracing::info!(controller = descriptor.name, "not started: its options are not set");
            continue;
        };
        let client = if descriptor.account.is_empty() {
            options.client.clone()
        } else {
            (options.client_for)(descriptor.account)
        };
        let name = descriptor.name;
        let queue_name = names::queue(descriptor.name);
        instances.push(runner::Instance {
            controller,
            name,
            queue_name,
            event_source: descriptor.event_source,
            client,
        });
    }
    // Without this wait the manager would exit, and whatever supervises it would restart it for ever.
    if instances.is_empty() {
        return stop.cancelled().await;
    }
    runner::run(instances, &options.client, options.clock, stop).await;
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use api_client::{Body, BoxError, Client, Service};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_manager_without_controllers_runs_until_it_is_stopped() {
        let silent = tower::service_fn(|_| std::future::pending::<Result<http::Response<Body>, BoxError>>());
        let client = Client::over(Service::new(silent));
        let account = client.clone();
        let options = Options { controllers: Vec::new(), ..Options::new(client, move |_: &str| account.clone()) };
        let stop = CancellationToken::new();
        let mut running = run(options, stop.clone());
        assert!(tokio::time::timeout(Duration::from_secs(60), &mut running).await.is_err());
        stop.cancel();
        running.await.unwrap();
    }
}
