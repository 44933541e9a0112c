//! The API servers that share the store, as `post_start::presence` registers them under `masterleases/`.

use std::{net::IpAddr, sync::Arc};

use tokio::sync::watch;

use super::Registry;
use crate::{
    api::Status,
    storage::{At, Storage, Stored},
};

/// This server's place among the others.
#[derive(Default)]
pub struct Presence {
    /// The registered servers, as of the last contact with the store.
    pub addresses: watch::Sender<Vec<IpAddr>>,
    /// Whether clients may still be sent to this server.
    pub is_advertised: watch::Sender<bool>,
    /// Whether this server cannot reach a majority of the store, while others may.
    pub is_cut_off: watch::Sender<bool>,
}

impl Presence {
    pub fn is_cut_off(&self) -> bool {
        *self.is_cut_off.borrow()
    }

    /// Waits until the server is cut off.
    pub fn cut_off(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_cut_off = self.is_cut_off.subscribe();
        async move { drop(is_cut_off.wait_for(|is_cut_off| *is_cut_off).await) }
    }
}

pub fn key(storage: &Storage, address: IpAddr) -> String {
    storage.key(&format!("masterleases/{address}"))
}

/// Reads the registrations, in the order of their keys.
pub async fn registered(storage: &Storage) -> Result<Vec<(IpAddr, Stored)>, Status> {
    let prefix = storage.key("masterleases/");
    let all = storage.list(&prefix, &[], 0, At::Newest).await?;
    let address = |stored: &Stored| std::str::from_utf8(&stored.key[prefix.len()..]).ok()?.parse().ok();
    Ok(all.items.into_iter().filter_map(|stored| Some((address(&stored)?, stored))).collect())
}

/// The advertised addresses of the serving API servers. One that dies drops out within a few seconds.
#[derive(Clone)]
pub struct Servers {
    registry: Arc<Registry>,
    seen: watch::Receiver<Vec<IpAddr>>,
}

impl Servers {
    pub(crate) fn new(registry: Arc<Registry>) -> Servers {
        Servers { seen: registry.presence.addresses.subscribe(), registry }
    }

    /// The address that this server advertises.
    pub fn own(&self) -> Option<IpAddr> {
        self.registry.config.advertise
    }

    /// The addresses as of now, by a linearizable read.
    pub async fn read(&self) -> Result<Vec<IpAddr>, Status> {
        Ok(registered(&self.registry.storage).await?.into_iter().map(|(address, _)| address).collect())
    }

    /// The addresses as of the last contact with the store.
    pub fn last_seen(&self) -> Vec<IpAddr> {
        self.seen.borrow().clone()
    }

    /// Waits for a change that this handle has not reported yet.
    pub async fn changed(&mut self) {
        // The sender lives as long as the registry.
        let _ = self.seen.changed().await;
    }
}
