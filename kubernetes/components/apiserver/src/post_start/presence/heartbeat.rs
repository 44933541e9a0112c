//! Keeps this server's store lease alive, and notices when the store's majority is out of reach.

use std::{pin::pin, time::Duration};

use client::{Client, EtcdError, LeaseId};
use futures::{StreamExt, future::join_all, stream};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use crate::registry::Registry;

const INTERVAL: Duration = Duration::from_millis(500);
/// Keep-alives overlap, so that one that went to a frozen leader does not delay the next.
const IN_FLIGHT_MAX: usize = 8;
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// A server is cut off after this long without a response, if its store has no leader. An election takes less.
const SILENCE: Duration = Duration::from_secs(3);
/// The limit while the store reports a leader. It may only be slow, and clients that move and list again add load.
const SILENCE_WITH_LEADER: Duration = Duration::from_secs(15);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Notifies `term` of each response, which proves contact with a majority. Its value is the store's Raft term.
pub async fn keep_alive(client: &Client, lease: watch::Receiver<LeaseId>, term: &watch::Sender<u64>) {
    let attempts = stream::repeat(()).then(|()| sleep(INTERVAL)).map(|()| {
        let id = *lease.borrow();
        timeout(KEEP_ALIVE_TIMEOUT, client.lease_keep_alive_once(id))
    });
    let mut results = pin!(attempts.buffer_unordered(IN_FLIGHT_MAX));
    while let Some(result) = results.next().await {
        let seen = match result {
            Ok(Ok(response)) => response.header.map(|header| header.raft_term),
            Ok(Err(client::Error::Etcd(EtcdError::LeaseNotFound))) => None,
            Ok(Err(_)) | Err(_) => continue,
        };
        term.send_modify(|term| *term = seen.unwrap_or(*term));
    }
}

/// Marks the server as cut off while `contact` is silent. The only server is never marked: its clients cannot move.
pub async fn detect_cut_off(registry: &Registry, mut contact: watch::Receiver<u64>) {
    let presence = &registry.presence;
    loop {
        let silence = async {
            let began = Instant::now();
            sleep(SILENCE).await;
            while began.elapsed() < SILENCE_WITH_LEADER && may_have_leader(registry.storage.client()).await {
                sleep(INTERVAL).await;
            }
            if presence.addresses.borrow().len() > 1 {
                warn!("the store's majority is out of reach; refusing requests until it is back");
                presence.is_cut_off.send_replace(true);
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            changed = contact.changed() => if changed.is_err() { return },
            () = silence => {}
        }
        if presence.is_cut_off.send_if_modified(std::mem::take) {
            info!("the store's majority is back; serving requests again");
        }
    }
}

async fn may_have_leader(client: &Client) -> bool {
    let members = client.endpoints().into_iter().map(|url| async move {
        match timeout(STATUS_TIMEOUT, client.status(&url)).await {
            Ok(status) => status.is_ok_and(|status| status.leader != 0),
            Err(_elapsed) => true,
        }
    });
    join_all(members).await.contains(&true)
}
