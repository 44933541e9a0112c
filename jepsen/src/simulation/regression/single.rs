//! A simulated cluster of one member, and a client of it.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use proto::{
    etcdserverpb::{
        CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
        WatchResponse, kv_client::KvClient, watch_client::WatchClient, watch_request::RequestUnion,
    },
    mvccpb::{Event, event::EventType},
};
use raft::PeerChannel;
use storage::{
    Store,
    host::{self, Host},
};
use tokio::time::{sleep, timeout};
use tonic::Streaming;

use crate::simulation::{
    disk::NameRule,
    member::{End, Settings, SimMember, places},
    network::Network,
};

const MEMBER: u64 = 1;
const CLIENT: u64 = 1000;
const PATIENCE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

pub struct Single {
    pub member: SimMember,
    network: Arc<Network>,
}

impl Single {
    pub async fn start(folder: &Path) -> Result<Single> {
        let settings = Settings {
            heartbeat: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            snapshot_count: 100_000,
            catch_up_entries: 100,
            names: NameRule::Posix,
        };
        let network = Network::new(1, PATIENCE);
        let place = places(&[MEMBER], &settings)?.remove(0);
        let member = SimMember::new(MEMBER, place, folder, &settings, network.clone(), 1)?;
        let mut single = Single { member, network };
        single.set_sync_time(Duration::from_millis(1));
        single.boot().await?;
        Ok(single)
    }

    pub async fn crash_and_restart(&mut self, end: End) -> Result<()> {
        self.member.end(end).await?;
        self.boot().await
    }

    /// Starts the member, and waits until it has applied its log.
    async fn boot(&mut self) -> Result<()> {
        self.member.start();
        timeout(PATIENCE, self.leading()).await.context("the member does not lead")??;
        self.revision().await.map(drop)
    }

    async fn leading(&self) -> Result<()> {
        while !self.member.up().is_some_and(|up| up.ctx.node.standing().is_leader) {
            if let Some(reason) = self.member.take_failure() {
                bail!("the member has stopped: {reason}");
            }
            // Polled in simulated time: a member that is starting has no status to watch yet.
            sleep(POLL).await;
        }
        Ok(())
    }

    pub fn set_sync_time(&self, time: Duration) {
        self.member.disk.set_sync_time(time..=time);
    }

    /// Must be dropped before a crash, since it keeps RocksDB open.
    pub fn store(&self) -> Result<Store> {
        Ok(self.member.up().context("the member has stopped")?.ctx.store.clone())
    }

    /// Runs `work` on the member's host, where a flush also waits for RocksDB's threads: a crash copies their files.
    pub async fn on_store<T: Send + 'static>(&self, work: impl FnOnce(Store) -> T + Send + 'static) -> Result<T> {
        let store = self.store()?;
        let on = self.member.host.clone() as Arc<dyn Host>;
        Ok(host::spawn_on(&on, async move { work(store) }).await?)
    }

    pub fn channel(&self) -> PeerChannel {
        self.network.channel(CLIENT, MEMBER)
    }

    /// Gives the put's revision.
    pub async fn put(&self, key: &str, value: Bytes) -> Result<i64> {
        let put = PutRequest { key: key.to_owned().into(), value, ..Default::default() };
        Ok(KvClient::new(self.channel()).put(put).await?.into_inner().header.context("no header")?.revision)
    }

    /// Gives the delete's revision.
    pub async fn delete(&self, key: &str) -> Result<i64> {
        let delete = DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() };
        Ok(KvClient::new(self.channel()).delete_range(delete).await?.into_inner().header.context("no header")?.revision)
    }

    pub async fn has(&self, key: &str) -> Result<bool> {
        let range = RangeRequest { key: key.to_owned().into(), ..Default::default() };
        Ok(!KvClient::new(self.channel()).range(range).await?.into_inner().kvs.is_empty())
    }

    /// As a linearizable read shows it.
    pub async fn revision(&self) -> Result<i64> {
        let range = RangeRequest { key: "any".into(), ..Default::default() };
        Ok(KvClient::new(self.channel()).range(range).await?.into_inner().header.context("no header")?.revision)
    }

    /// Returns when the compaction has begun.
    pub async fn compact(&self, revision: i64) -> Result<()> {
        KvClient::new(self.channel()).compact(CompactionRequest { revision, physical: false }).await?;
        Ok(())
    }

    /// One stream with a watch on the keys that begin with each of these letters; the letter is the watch's id.
    pub async fn watch(&self, letters: &[u8], start_revision: i64) -> Result<Watches> {
        let create = |&letter: &u8| {
            let key = vec![letter].into();
            let range_end = vec![letter + 1].into();
            let watch_id = letter.into();
            let create = WatchCreateRequest { key, range_end, start_revision, watch_id, ..Default::default() };
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        };
        let requests = stream::iter(letters.iter().map(create).collect::<Vec<_>>()).chain(stream::pending());
        let mut client = WatchClient::new(self.channel()).max_decoding_message_size(usize::MAX);
        let mut watches = Watches(client.watch(requests).await?.into_inner());
        for _ in letters {
            let created = watches.next().await?;
            ensure!(created.created && !created.canceled, "a watch was not created: {created:?}");
        }
        Ok(watches)
    }
}

/// The responses of a stream. While they are not read, the network's window fills and blocks the member's side.
pub struct Watches(Streaming<WatchResponse>);

impl Watches {
    pub async fn next(&mut self) -> Result<WatchResponse> {
        timeout(PATIENCE, self.0.message()).await.context("the watch fell silent")??.context("the stream has ended")
    }

    /// Checks that the next event of the watch on this letter is a delete at `revision`.
    pub async fn expect_delete(&mut self, letter: u8, revision: i64) -> Result<()> {
        loop {
            let response = self.next().await.with_context(|| format!("the delete at {revision} was due"))?;
            if response.watch_id == i64::from(letter) {
                let first = response.events.first().map(|event| (event.r#type(), revision_of(event)));
                ensure!(
                    first == Some((EventType::Delete, revision)),
                    "the delete at {revision} was due, not {first:?}"
                );
                return Ok(());
            }
        }
    }
}

pub fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
