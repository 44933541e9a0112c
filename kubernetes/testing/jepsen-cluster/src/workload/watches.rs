//! Watchers of the ConfigMaps. Like an informer behind a balancer, each resumes on the next server when its watch ends.

use std::time::Duration;

use api_client::{Error, WatchEvent as ApiEvent, resource::CONFIG_MAPS};
use jepsen::check::history::{KeyValue, Keys, WatchEvent, WatchRequest, WatchSeen};
use rand::{Rng as _, rngs::StdRng};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    Load,
    objects::{self, PREFIX, key_value},
    within,
};

/// How long a restless watcher stays with one server.
const STAY_MS: std::ops::Range<u64> = 200..3000;

/// Runs for ever. `position` is the revision up to which it has seen everything. With `restless` it also changes
/// servers of its own accord; without, a watch that falls silent is never replaced.
pub async fn run(load: Load, first: usize, mut restless: Option<StdRng>, position: watch::Sender<i64>) {
    let process = load.recorder.process("watches");
    let watcher = load.recorder.watcher();
    let mut has_begun = false;
    for turn in first.. {
        let (node, client) = load.server(turn);
        let note = |seen| load.recorder.watch(process, Some(node), watcher, seen);
        let following = async {
            let revision = *position.borrow();
            let mut events =
                within(2000, client.watch(&CONFIG_MAPS, &objects::selection(), &revision.to_string())).await?;
            let request =
                WatchRequest { keys: Keys::prefix(PREFIX), start_revision: revision + 1, ..WatchRequest::default() };
            note(WatchSeen::Created { request, revision });
            has_begun = true;
            while let Some(event) = events.next().await {
                let (revision, seen) = translate(event?);
                note(seen);
                position.send_modify(|position| *position = revision.max(*position));
            }
            Ok::<(), Error>(())
        };
        let stay =
            restless.as_mut().map_or(Duration::MAX, |random| Duration::from_millis(random.random_range(STAY_MS)));
        let error = match timeout(stay, following).await {
            Ok(Ok(())) => "the server ended the watch".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the watcher moves on".to_owned(),
        };
        // The checker expects a broken watcher to resume where it was.
        if has_begun {
            note(WatchSeen::Broken { error });
        }
        // Changes pile up meanwhile, so the next watch begins in the past.
        sleep(Duration::from_millis(200)).await;
    }
}

fn translate(event: ApiEvent) -> (i64, WatchSeen) {
    let (kv, delete) = match event {
        ApiEvent::Bookmark(version) => {
            let revision = objects::revision(&version);
            return (revision, WatchSeen::Progress { revision });
        }
        ApiEvent::Added(object) => {
            let kv = key_value(&object);
            (KeyValue { create_revision: kv.mod_revision, ..kv }, false)
        }
        ApiEvent::Modified(object) => (key_value(&object), false),
        ApiEvent::Deleted(object) => (KeyValue { value: "".into(), ..key_value(&object) }, true),
    };
    let revision = kv.mod_revision;
    (revision, WatchSeen::Events { revision, fragment: false, events: vec![WatchEvent { kv, delete, prev_kv: None }] })
}
