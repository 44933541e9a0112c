//! Keeps a Warning event for each problem while it lasts, so that `rudder why` can take these events for facts.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
};

use api_client::{Client, Error, Key, Patch, Selection};
use api_types::{
    Json as _, Time,
    core::{Event, ObjectReference},
};
use serde_json::json;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use super::{NAME, RETRY_AFTER, WARN_EVERY, delete};

const LABEL: &str = "rudder.io/standing";
const PER_OBJECT_MAX: usize = 25;

#[derive(Clone)]
pub struct Warning {
    pub about: ObjectReference,
    pub reason: &'static str,
    pub message: String,
}

/// Writes in a task of its own, which ends when this is dropped.
pub struct Warnings {
    planned: watch::Sender<Vec<Warning>>,
    _task: JoinSet<()>,
}

impl Warnings {
    pub fn start(client: Client, of_orders: watch::Receiver<Vec<Warning>>) -> Self {
        let planned = watch::Sender::default();
        let mut task = JoinSet::new();
        task.spawn(run(client, planned.subscribe(), of_orders));
        Self { planned, _task: task }
    }

    pub fn set(&self, warnings: Vec<Warning>) {
        self.planned.send_replace(warnings);
    }
}

pub async fn remove(client: &Client) -> Result<(), Error> {
    Stored::default().sync(client, &[]).await
}

async fn run(client: Client, mut planned: watch::Receiver<Vec<Warning>>, mut of_orders: watch::Receiver<Vec<Warning>>) {
    // The events of the previous leader stay until there is a plan.
    let _ = planned.changed().await;
    loop {
        let mut stored = Stored::default();
        let renewal = Instant::now() + WARN_EVERY;
        while Instant::now() < renewal {
            let warnings = [&of_orders.borrow_and_update()[..], &planned.borrow_and_update()[..]].concat();
            if let Err(error) = stored.sync(&client, &warnings).await {
                tracing::warn!(%error, "the events of Ingresses are not up to date");
                // No event says that a write would succeed now.
                sleep(RETRY_AFTER).await;
                continue;
            }
            tokio::select! {
                Ok(()) = planned.changed() => {}
                Ok(()) = of_orders.changed() => {}
                () = sleep_until(renewal) => {}
            }
        }
    }
}

#[derive(Default)]
struct Stored {
    is_listed: bool,
    /// The events that may exist.
    all: HashSet<Key>,
    /// Those of them that need no write before the next renewal.
    written: HashSet<Key>,
}

impl Stored {
    /// A write that is rejected does not hold up the others. The first error is returned.
    async fn sync(&mut self, client: &Client, warnings: &[Warning]) -> Result<(), Error> {
        if !self.is_listed {
            let events = client.api::<Event>().list(&Selection::all().labels(format!("{LABEL}={NAME}"))).await?;
            self.all.extend(events.iter().map(Key::from_object));
            self.is_listed = true;
        }
        let wanted = by_event(warnings);
        let mut result = Ok(());
        let cured: Vec<Key> = self.all.iter().filter(|key| !wanted.contains_key(key)).cloned().collect();
        for key in cured {
            self.written.remove(&key);
            match delete::<Event>(client, &key.namespace, &key.name).await {
                Ok(()) => drop(self.all.remove(&key)),
                Err(error) => result = result.and(Err(error)),
            }
        }
        for (key, warning) in wanted {
            if self.written.contains(&key) {
                continue;
            }
            self.all.insert(key.clone());
            match write(client, &key, warning).await {
                // A namespace that is terminating or over its quota would refuse the next attempt too.
                Err(error) if !matches!(error.code(), Some(400 | 403 | 404 | 413 | 422)) => {
                    result = result.and(Err(error))
                }
                _ => drop(self.written.insert(key)),
            }
        }
        result
    }
}

/// An event is named after its content, so the next leader finds it again.
fn by_event(warnings: &[Warning]) -> HashMap<Key, &Warning> {
    let mut events = HashMap::new();
    let mut counts = HashMap::<&str, usize>::new();
    for warning @ Warning { about, reason, message } in warnings {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((about.uid.as_str(), reason, message));
        let key = Key::new(about.namespace.non_empty().unwrap_or("default"), format!("{NAME}.{hash:x}"));
        let count = counts.entry(about.uid.as_str()).or_default();
        if *count < PER_OBJECT_MAX && events.insert(key, warning).is_none() {
            *count += 1;
        }
    }
    events
}

async fn write(client: &Client, key: &Key, warning: &Warning) -> Result<(), Error> {
    let now = Time::from(time::OffsetDateTime::now_utc()).to_string();
    let object = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"name": key.name.as_str(), "labels": {LABEL: NAME}},
        "involvedObject": warning.about.to_json(), "source": {"component": NAME}, "reportingComponent": NAME,
        "type": "Warning", "reason": warning.reason, "message": warning.message,
        "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    });
    let patch = Patch::Apply { object, manager: NAME.into(), force: true };
    client.api::<Event>().patch(&key.namespace, &key.name, &patch).await.map(drop)
}
