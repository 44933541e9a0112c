//! The loop of one scope. A round sends at most one message, which keeps within the receivers' rate limits, and the
//! next round is the retry.

use std::{convert::Infallible, time::Duration};

use anyhow::Context as _;
use api_client::Client;
use cluster_config::{data_dir::DataDir, options::ClusterOptions};
use control_plane::membership::state::State;
use diagnostics::status::{self, Scope};
use host::failures::Tracker;
use http::Request;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{
    message,
    receiver::Receiver,
    record::{Record, Streaks},
    storage::Storage,
};

pub const PART: &str = "notifications";
/// More than the default of `rudder status`, since nobody waits, and a busy server is not a lost one.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Notifier {
    pub scope: Scope,
    pub options: ClusterOptions,
    pub server: String,
    pub client: Client,
    pub webhook: Option<Receiver>,
    pub heartbeat: Option<Receiver>,
}

/// What a round leaves to the next.
#[derive(Default)]
struct Memory {
    /// `None` until the record is first read.
    record: Option<Record>,
    /// Whether `record` is newer than the stored one, as while the store is full or has no quorum.
    is_unsaved: bool,
    streaks: Streaks,
}

impl Notifier {
    pub async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        let storage = Storage::new(self.client.clone(), self.scope, &self.server);
        let tracker = Tracker::new(PART);
        let mut memory = Memory::default();
        let mut last_failure: Option<String> = None;
        loop {
            let failure = self.round(&storage, &mut memory, &stop).await.err().map(|error| format!("{error:#}"));
            // A round that was cut short says nothing about the receivers.
            if stop.is_cancelled() {
                return Ok(());
            }
            match &failure {
                Some(message) if failure != last_failure => tracing::warn!("notifications: {message}; trying again"),
                None if last_failure.is_some() => tracing::info!("notifications work again"),
                _ => {}
            }
            // One lost request is no error of the node.
            tracker.set(Vec::from_iter(failure.clone().filter(|_| last_failure.is_some())));
            last_failure = failure;
            if timeout(self.options.notifications.notify_interval, stop.cancelled()).await.is_ok() {
                return Ok(());
            }
        }
    }

    async fn round(&self, storage: &Storage, memory: &mut Memory, stop: &CancellationToken) -> anyhow::Result<()> {
        // A trial has the original's settings and record, so its messages would pass for the original's.
        if State::read(&self.data_dir())?.is_some_and(|state| state.descent().is_trial()) {
            return Ok(());
        }
        match &self.webhook {
            Some(webhook) => self.notify(webhook, storage, memory, stop).await?,
            None => drop(storage.load().await.context("the store does not answer")?),
        }
        // Any failure above withholds the heartbeat, since the dead man's switch is then the only way to tell.
        let Some(heartbeat) = &self.heartbeat else { return Ok(()) };
        // The heartbeat of a clone would hide the loss of the original.
        if node_agent::machine::may_be_clone(&self.data_dir()) {
            return Ok(());
        }
        stop.run_until_cancelled(heartbeat.send(Request::default())).await.unwrap_or(Ok(()))
    }

    /// Only the checks end at `stop`, so that a message that is under way can still be recorded as sent.
    async fn notify(
        &self,
        webhook: &Receiver,
        storage: &Storage,
        memory: &mut Memory,
        stop: &CancellationToken,
    ) -> anyhow::Result<()> {
        let options = status::Options::of_server(&self.options, CHECK_TIMEOUT);
        let data_dir = self.data_dir();
        // The record is read last, since the store may lose its quorum while the checks wait.
        let checks = async { (Box::pin(status::observe(&data_dir, &options, self.scope)).await, storage.load().await) };
        let Some((observation, stored)) = stop.run_until_cancelled(checks).await else { return Ok(()) };
        let observation = observation.context("the checks cannot run")?;
        let time = schema::time::format(schema::time::now());
        let has_store = stored.is_ok();
        let record = match (stored, &mut memory.record) {
            (Ok(_), Some(kept)) if memory.is_unsaved => kept,
            (Ok(None), kept) if self.scope == Scope::Cluster => {
                memory.is_unsaved = true;
                kept.insert(Record::with_greeting(&time))
            }
            (Ok(stored), kept) => kept.insert(stored.unwrap_or_default()),
            // Without the store, a server cannot know whether another has taken over the cluster's record.
            (Err(_), Some(kept)) if self.scope == Scope::Server => kept,
            (Err(error), _) => return Err(error.context("the store does not answer")),
        };
        let before = record.clone();
        record.update(&observation, &mut memory.streaks, &time);
        memory.is_unsaved |= *record != before;
        // The events are stored first, so that none is lost with this process. A refusal must not hold them back.
        let mut saved = Ok(());
        if memory.is_unsaved && has_store {
            saved = storage.save(record).await;
            memory.is_unsaved = saved.is_err();
        }
        let Some((request, count)) = message::next(record, &self.server) else { return saved };
        webhook.send(request).await?;
        tracing::info!(events = count, "sent a notification");
        record.mark_sent(count);
        memory.is_unsaved = true;
        if has_store {
            storage.save(record).await?;
            memory.is_unsaved = false;
        }
        Ok(())
    }

    fn data_dir(&self) -> DataDir {
        DataDir::at(&self.options.node.data.data_dir)
    }
}

#[cfg(test)]
mod tests {
    use api_client::Trust;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_trial_contacts_nobody_until_it_is_promoted() {
        let directory = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let receiver = Some(Receiver::new("the receiver", url.parse().unwrap()));
        let notifier = Notifier {
            scope: Scope::Cluster,
            options: ClusterOptions::parse(["--data-dir", directory.path().to_str().unwrap()]).unwrap(),
            server: "m1".into(),
            client: Client::connect(&url, &Trust::default(), None).unwrap(),
            webhook: receiver.clone(),
            heartbeat: receiver,
        };
        let connects = async |notifier: &Notifier, is_promoted| {
            let mut state = State { is_promoted, ..State::default() };
            state.lineage.get_or_insert_default().trials.push("drill".into());
            state.write(&notifier.data_dir()).unwrap();
            let storage = Storage::new(notifier.client.clone(), notifier.scope, &notifier.server);
            let (mut memory, stop) = (Memory::default(), CancellationToken::new());
            tokio::select! {
                result = notifier.round(&storage, &mut memory, &stop) => result.map(|()| false).unwrap(),
                _ = listener.accept() => true,
            }
        };
        assert!(!connects(&notifier, false).await);
        assert!(connects(&Notifier { webhook: None, ..notifier.clone() }, true).await);
    }
}
