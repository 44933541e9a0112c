//! Keeps a running server's backup settings and the entry in the store in agreement.

use std::{convert::Infallible, sync::Arc, time::Duration};

use anyhow::{anyhow, bail};
use client::{Client, Compare, Delete, Get, Op, Put, Txn, Watch};
use cluster_config::{data_dir::DataDir, options::backup::Options};
use control_plane::membership::{local::LocalMember, servers};
use host::supervisor::Supervisor;
use offline::backup::Time;
use serde::{Deserialize, Serialize};
use target::{exposure::Policy, original_target, recorded_target::Record, source::has_target};
use tokio::{
    sync::{Mutex, watch},
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    handover::{self, Handover, Secrets},
    in_use, inherited,
    plan::{self, Source, Step, Stored},
    use_own,
};
use crate::stored;

const KEY: &str = "/rudder/backup-target";
/// The backoff while the store has no majority or is full.
const STORE_BACKOFF: Duration = Duration::from_secs(2);

/// The value of [`KEY`].
#[derive(Serialize, Deserialize)]
struct Entry {
    version: i64,
    /// The bucket or the directory.
    target: String,
    /// The store member of the server whose flags name the target. A server that joins again has another.
    member: Option<u64>,
}

/// What a read of [`KEY`] has found.
struct Found {
    entry: Option<Entry>,
    revision: i64,
    own_member: u64,
}

/// What this process has recorded from its flags.
struct Recorded {
    version: i64,
    secrets: Secrets,
}

pub struct Follower {
    own: Options,
    data_dir: DataDir,
    store: Client,
    in_use: watch::Sender<Options>,
    recorded: Mutex<Option<Recorded>>,
}

impl Follower {
    /// `own` has the server's flags.
    pub fn new(own: &Options, local: &LocalMember) -> Arc<Self> {
        Arc::new(Self {
            own: own.clone(),
            data_dir: local.data_dir().clone(),
            store: local.store().clone(),
            in_use: watch::Sender::new(in_use(own, local.data_dir())),
            recorded: Mutex::default(),
        })
    }

    /// The settings that the server's backups must use.
    pub fn in_use(&self) -> watch::Receiver<Options> {
        self.in_use.subscribe()
    }

    /// While this server cannot get the cluster's target, the component fails, and `rudder status` says so.
    pub fn start(self: Arc<Self>, supervisor: &mut Supervisor) {
        let follower = self.clone();
        supervisor.spawn("promotion of a trial", move |stop| {
            let follower = follower.clone();
            async move {
                let ended = stop.run_until_cancelled(follower.follow_promotion()).await;
                ended.transpose().map(drop).map_err(|error| format!("{error:#}"))
            }
        });
        // A server that names a target and makes no backups neither records nor takes one.
        if has_target(&self.own.storage) && !self.own.backup {
            return;
        }
        supervisor.spawn("backup target", move |stop| {
            let follower = self.clone();
            async move {
                let ended = stop.run_until_cancelled(follower.follow()).await;
                ended.transpose().map(drop).map_err(|error| format!("{error:#}"))
            }
        });
    }

    async fn follow_promotion(&self) -> anyhow::Result<Infallible> {
        if original_target::release(&self.store, &self.data_dir).await? {
            // The settings are the same, but the backups may now write to all of their places.
            self.in_use.send_modify(|_| {});
        }
        std::future::pending().await
    }

    async fn follow(&self) -> anyhow::Result<Infallible> {
        loop {
            match self.act_and_wait().await {
                // The store reports its own failures.
                Err(error) if error.is::<client::Error>() => sleep(STORE_BACKOFF).await,
                result => result?,
            }
        }
    }

    async fn act_and_wait(&self) -> anyhow::Result<()> {
        let mut changes = self.store.watch(Watch::key(KEY)).await?;
        self.act().await?;
        let interval = self.in_use.borrow().backup_s3_interval;
        // A credentials file that is replaced gives no event.
        timeout(interval, changes.next()).await.ok().transpose()?;
        Ok(())
    }

    async fn act(&self) -> anyhow::Result<()> {
        let found = self.read().await?;
        if has_target(&self.own.storage) { self.act_with_flags(&found).await } else { self.act_without(found).await }
    }

    async fn act_with_flags(&self, found: &Found) -> anyhow::Result<()> {
        let flags = self.own.storage.clone();
        // The backups report settings that cannot be used, and the other servers keep their former ones.
        let Ok(secrets) = spawn_blocking(move || Secrets::read(&flags)).await? else { return Ok(()) };
        let stored = found.stored();
        let mut recorded = self.recorded.lock().await;
        let is_current = |last: &Recorded| stored.is_some_and(|stored| stored.version == last.version);
        let is_new = recorded.as_ref().is_none_or(|last| is_current(last) && last.secrets != secrets);
        if plan::step(Source::Flags { is_new }, stored, false) == Step::Record && self.may_get_keys().await? {
            let version = Time::now().unix_ms.max(stored.map_or(0, |stored| stored.version.saturating_add(1)));
            let record = Record { version: Some(version), ..Record::of(&self.own)? };
            // The file comes first, since the other servers ask for it as soon as they see the entry.
            record.save(&self.data_dir)?;
            self.put(&record, Some(found.own_member)).await?;
            *recorded = Some(Recorded { version, secrets });
        }
        Ok(())
    }

    /// Whether the places in the flags may get the keys. Otherwise the other servers would give up a target that works,
    /// and those of an earlier release would write their keys to the new one.
    async fn may_get_keys(&self) -> anyhow::Result<bool> {
        let system = self.store.get(Get::key(stored::CLUSTER_KEY)).await?;
        let cluster = system.kvs.first().and_then(|pair| stored::uid(&pair.value));
        let policy = Policy::new(&original_target::for_store(self.own.clone(), &self.data_dir), &self.data_dir);
        for place in policy.places() {
            if policy.check(&place, cluster.as_deref()).await.is_err() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn act_without(&self, found: Found) -> anyhow::Result<()> {
        let record = inherited(&self.data_dir);
        let source = record.as_ref().and_then(|record| record.version).map_or(Source::Nothing, Source::Inherited);
        let is_only_server = servers::list(&self.store).await?.len() <= 1;
        match (plan::step(source, found.stored(), is_only_server), record, found.entry) {
            (Step::Reinstate, Some(record), _) => self.put(&record, None).await?,
            (Step::Remove, _, Some(entry)) => {
                let is_unchanged = Compare::mod_revision(KEY).equals(found.revision);
                self.store.txn(Txn::new().when(is_unchanged).then(Op::delete(Delete::key(KEY)))).await?;
                tracing::warn!(
                    "this server has started without --backup-s3 or --backup-dir, so {} is no longer the cluster's \
                     backup target",
                    entry.target
                );
            }
            (Step::Fetch, record, Some(entry)) => self.fetch(&entry, record.as_ref()).await?,
            (Step::Drop, ..) => {
                tracing::warn!("the cluster no longer has a backup target");
                let saved = use_own(&self.own, &self.data_dir);
                self.in_use.send_replace(self.own.clone());
                saved?;
            }
            _ => {}
        }
        Ok(())
    }

    async fn fetch(&self, entry: &Entry, former: Option<&Record>) -> anyhow::Result<()> {
        let mut cause = anyhow!("no running server has its settings; start one with them");
        for answer in handover::fetch(&self.data_dir).await {
            let installed = match answer {
                Ok(handover) if handover.version() != Some(entry.version) => continue,
                Ok(handover) => self.install(handover).await,
                Err(error) => Err(error),
            };
            let Err(error) = installed else { return Ok(()) };
            cause = error;
        }
        // The settings that it has may still be right, and its backups report it if they are not.
        if former.and_then(Record::target).as_ref() == Some(&entry.target) {
            return Ok(());
        }
        bail!("this server does not back up to {}: {cause:#}", entry.target)
    }

    async fn install(&self, handover: Handover) -> anyhow::Result<()> {
        if handover.install(&self.data_dir).await? {
            self.in_use.send_replace(in_use(&self.own, &self.data_dir));
        }
        Ok(())
    }

    async fn read(&self) -> anyhow::Result<Found> {
        let response = self.store.get(Get::key(KEY)).await?;
        let pair = response.kvs.first();
        Ok(Found {
            entry: pair.map(|pair| serde_json::from_slice(&pair.value)).transpose()?,
            revision: pair.map_or(0, |pair| pair.mod_revision),
            own_member: response.header.map_or(0, |header| header.member_id),
        })
    }

    async fn put(&self, record: &Record, member: Option<u64>) -> anyhow::Result<()> {
        let version = record.version.unwrap_or_default();
        let entry = Entry { version, target: record.target().unwrap_or_default(), member };
        self.store.put(Put::new(KEY, serde_json::to_string(&entry)?)).await?;
        Ok(())
    }
}

impl Found {
    fn stored(&self) -> Option<Stored> {
        let entry = self.entry.as_ref()?;
        Some(Stored { version: entry.version, is_own: entry.member == Some(self.own_member) })
    }
}
