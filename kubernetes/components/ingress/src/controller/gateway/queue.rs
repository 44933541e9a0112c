//! Writes statuses in a task of its own, the most recently changed object first, so that one edit does not wait for the
//! statuses of thousands of other routes.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use api_client::{Cache, Client, Error, Resource};
use api_types::Time;
use futures::{FutureExt as _, StreamExt as _, future::join_all, stream};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::status::{self, Desired};
use crate::plan::gateway::{Id, Kind};

const AT_ONCE: usize = 8;
const RETRY_AFTER: Duration = Duration::from_secs(5);

pub type Caches = Vec<(Kind, Resource, Arc<Cache>)>;
pub type Statuses = Arc<Mutex<HashMap<Id, Desired>>>;

/// Runs until the sender is dropped. `updates` names the entries of `statuses` that have changed.
pub async fn run(client: Client, caches: Caches, statuses: Statuses, mut updates: mpsc::UnboundedReceiver<Vec<Id>>) {
    let changes = caches.iter().filter(|(kind, ..)| *kind != Kind::ReferenceGrant).map(|(kind, _, cache)| {
        let kind = *kind;
        let mut changes = cache.subscribe();
        stream::poll_fn(move |context| changes.poll_recv(context)).map(move |change| (kind, change.key())).boxed()
    });
    let mut changes = stream::select_all(changes).chain(stream::pending());
    let find = |(kind, key): &Id| {
        let (_, resource, cache) = caches.iter().find(|(other, ..)| other == kind)?;
        Some((resource, cache.by_key(key)?))
    };
    let mut queue = BTreeSet::new();
    let mut failed = BTreeSet::new();
    let mut retry_at = Instant::now();
    loop {
        let mut changed = Vec::new();
        tokio::select! {
            biased;
            updated = updates.recv() => {
                let Some(ids) = updated else { return };
                changed = ids;
            }
            Some(id) = changes.next() => changed.push(id),
            // No event says when the API server will accept a write that it has rejected.
            () = sleep_until(retry_at), if !failed.is_empty() => changed.extend(std::mem::take(&mut failed)),
            () = std::future::ready(()), if !queue.is_empty() => {}
        }
        changed.extend(std::iter::from_fn(|| changes.next().now_or_never().flatten()));
        for id in changed {
            let Some((_, stored)) = find(&id) else { continue };
            let version = stored["metadata"]["resourceVersion"].as_str().and_then(|it| it.parse::<u64>().ok());
            queue.insert((id.0 <= Kind::ListenerSet, version, id));
        }
        let now = Time::from(time::OffsetDateTime::now_utc()).to_string();
        let mut writes = Vec::new();
        let mut ids = Vec::new();
        while writes.len() < AT_ONCE
            && let Some((.., id)) = queue.pop_last()
        {
            if let Some((resource, stored)) = find(&id).filter(|_| !ids.contains(&id))
                && let Some(status) = status::merge(id.0, &stored, statuses.lock().get(&id), &now)
            {
                writes.push(write(&client, resource, stored, status));
                ids.push(id);
            }
        }
        for (id, written) in ids.into_iter().zip(join_all(writes).await) {
            if let Err(error) = written {
                tracing::warn!(%error, kind = id.0.name(), object = %id.1, "a status will be written again");
                if failed.is_empty() {
                    retry_at = Instant::now() + RETRY_AFTER;
                }
                failed.insert(id);
            }
        }
        tokio::task::yield_now().await;
    }
}

pub async fn write(client: &Client, resource: &Resource, stored: Arc<Value>, status: Value) -> Result<(), Error> {
    let mut object = Arc::unwrap_or_clone(stored);
    object["status"] = status;
    match client.update_status(resource, &object).await {
        // The cache is about to report the change.
        Err(error) if !error.is_conflict() && !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}
