//! A server's part in rotations: it installs the keys that are published in the store, and acknowledges them.

use std::{cmp::Ordering, convert::Infallible, path::PathBuf, time::Duration};

use anyhow::Context as _;
use client::{Client, Watch};
use cluster_config::data_dir::DataDir;
use credentials::{
    generation::KeyGeneration,
    key_files::{KeyFiles, State},
};
use tokio::time::timeout;

use super::{
    records::{self, Records, Server},
    sealing::PrivateKey,
};
use crate::halt::unless_full;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a start waits for another server to seal the current keys for this one.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

pub struct KeyInstaller {
    store: Client,
    pki: PathBuf,
    key: PrivateKey,
    record: Server,
    /// The generation that is in use. A full store keeps `record` behind it.
    applied: u64,
}

impl KeyInstaller {
    /// Installs the keys that were sealed for this server while it was down.
    pub async fn open(store: Client, data_dir: &DataDir, name: &str, is_embedded: bool) -> anyhow::Result<Self> {
        if data_dir.replacement_marker().exists() {
            // No earlier server gets the keys that replace all others.
            store.delete(client::Delete::prefix(records::PREFIX)).await?;
        }
        let key = PrivateKey::open(&data_dir.sealing_key())?;
        let header = store.get(client::Get::key(records::PREFIX)).await?.header;
        let member = header.map(|header| header.member_id).filter(|_| is_embedded);
        let record = Server { name: name.to_owned(), member, public_key: key.public_key(), ..Server::default() };
        let installer = Self { store, pki: data_dir.pki(), key, record, applied: 0 };
        installer.receive(&Records::read(&installer.store).await?)?;
        Ok(installer)
    }

    /// Asks for the current keys, which replace those in `pki/`. Call it before the keys are read, but only once this
    /// machine is known to belong to the cluster.
    pub async fn register(&self) -> anyhow::Result<()> {
        unless_full(self.record.register(&self.store).await, "rotations wait for this server until it has room")?;
        timeout(CATCH_UP_TIMEOUT, self.catch_up()).await.ok().with_context(|| {
            let pki = self.pki.display();
            format!("the cluster has newer keys than {pki}: start another server, or copy its pki directory")
        })?
    }

    async fn catch_up(&self) -> anyhow::Result<()> {
        let mut changes = self.store.watch(Watch::prefix(records::PREFIX)).await?;
        while !self.receive(&Records::read(&self.store).await?)? {
            changes.next().await?;
        }
        Ok(())
    }

    /// Installs the published keys if they are newer. Returns false while another server has yet to seal them for this one.
    fn receive(&self, records: &Records) -> anyhow::Result<bool> {
        if State::read(&self.pki)?.generation >= records.current.state.generation {
            return Ok(true);
        }
        let Some(copy) = records.current.copies.get(&self.record.public_key) else {
            return Ok(records.servers.iter().all(|server| server.public_key == self.record.public_key));
        };
        serde_json::from_slice::<KeyFiles>(&self.key.unseal(copy)?)?.install(&self.pki).map(|()| true)
    }

    /// Publishes this server's keys if the store or another server lacks them. A publication that loses against another
    /// one is repeated with that one's watch event.
    async fn send(&self, records: &Records) -> anyhow::Result<()> {
        let mut own = KeyFiles::read(&self.pki)?;
        let current = &records.current;
        let lacks_copy =
            |server: &Server| !server.public_key.is_empty() && !current.copies.contains_key(&server.public_key);
        match own.state.generation.cmp(&current.state.generation) {
            Ordering::Less => {
                tracing::warn!("the store names newer keys that no server has: continuing with those in pki/");
                own.state.generation = current.state.next_generation();
                own.state.write(&self.pki)?;
            }
            Ordering::Equal if own.state.generation == 0 || !records.lagging().any(lacks_copy) => return Ok(()),
            // A server has joined, the store was restored to an earlier moment, or the authority was replaced.
            Ordering::Equal | Ordering::Greater => {}
        }
        records.publish(&self.store, &own).await.map(drop)
    }

    /// Follows the store. Each generation is acknowledged once `apply` has put it to use.
    pub async fn run(
        mut self,
        has_own_encryption: bool,
        apply: impl AsyncFn(KeyGeneration) -> anyhow::Result<()>,
    ) -> Infallible {
        self.record.has_own_encryption = has_own_encryption;
        let mut last_logged = String::new();
        loop {
            let Err(error) = self.follow(&apply).await;
            let message = format!("{error:#}");
            if message != last_logged {
                tracing::warn!("following the cluster's keys: {message}; trying again");
                last_logged = message;
            }
            // Backoff: a failing store or disk sends no event when it works again.
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn follow(
        &mut self,
        apply: &impl AsyncFn(KeyGeneration) -> anyhow::Result<()>,
    ) -> anyhow::Result<Infallible> {
        let mut changes = self.store.watch(Watch::prefix(records::PREFIX)).await?;
        loop {
            let records = Records::read(&self.store).await?;
            if self.receive(&records)? {
                self.send(&records).await?;
            }
            let generation = State::read(&self.pki)?.generation;
            if self.record.generation != Some(generation) {
                if generation != self.applied {
                    apply(KeyGeneration::open(&self.pki)?).await?;
                    self.applied = generation;
                    tracing::info!(generation, "the cluster's keys are loaded");
                }
                let record = Server { generation: Some(generation), ..self.record.clone() };
                record.register(&self.store).await?;
                self.record = record;
            }
            while changes.next().await?.events.is_empty() {}
        }
    }
}
