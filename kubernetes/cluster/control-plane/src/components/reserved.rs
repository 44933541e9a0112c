//! The names and addresses of all servers, for which the controllers approve no other machine's certificate.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use client::Watch;
use tokio_util::sync::CancellationToken;

use crate::membership::{peer, servers};

const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Default, PartialEq)]
struct Reserved {
    node_names: BTreeSet<String>,
    hosts: BTreeSet<String>,
}

impl Reserved {
    async fn read(store: &client::Client) -> anyhow::Result<Self> {
        let mut reserved = Self::default();
        for server in servers::list(store).await? {
            let address = peer::address(&server.url).map(|address| address.ip().to_string());
            reserved.hosts.extend(server.tls_san.into_iter().chain(address).chain([server.name.clone()]));
            reserved.node_names.insert(server.name);
        }
        Ok(reserved)
    }

    fn add_to(&self, options: &controllers::Options) -> controllers::Options {
        let mut options = options.clone();
        options.certificates.reserved_node_names.extend(self.node_names.iter().cloned());
        options.certificates.api_server_hosts.extend(self.hosts.iter().cloned());
        options
    }

    async fn changed(&self, store: &client::Client) -> anyhow::Result<()> {
        let mut records = store.watch(Watch::prefix(servers::PREFIX)).await?;
        while Self::read(store).await? == *self {
            records.next().await?;
        }
        Ok(())
    }
}

/// Runs the controllers until `stop`, and restarts them when a server joins, leaves or gets other names.
/// `has_run` is shared by the calls in one term.
pub async fn run_controllers(
    store: client::Client,
    options: controllers::Options,
    has_run: Arc<AtomicBool>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    while let Some(reserved) = stop.run_until_cancelled(Reserved::read(&store)).await {
        // A restart loses the controllers' expectations, so the informers must show their last writes.
        if has_run.swap(true, Ordering::Relaxed) {
            stop.run_until_cancelled(options.client.refresh_informers("")).await;
        }
        let reserved = reserved?;
        let restart = stop.child_token();
        let mut running = controllers::run(reserved.add_to(&options), restart.clone());
        let changed = async {
            // A slow store is no reason to restart the controllers.
            while let Err(error) = reserved.changed(&store).await {
                tracing::debug!("cannot follow the servers' records, retrying: {error:#}");
                // Backoff: a store that fails sends no event when it works again.
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            result = &mut running => return Ok(result?),
            () = changed => restart.cancel(),
        }
        running.await?;
    }
    Ok(())
}
