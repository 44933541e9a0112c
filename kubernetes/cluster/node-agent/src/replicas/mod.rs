//! A node's part in replicated volumes. It runs DRBD for each copy that the node has, and asks a server before that may
//! go on alone. [`local_volume::replicas`] has the rules.
//!
//! The kernel and the disk hold all state, so I/O goes on while this process is stopped.
//!
//! | file | job |
//! |---|---|
//! | `worker` | one task for each volume: takes the next step, and talks to the server |
//! | `directory` | makes, finds and drops the copy's directory |
//! | `device` | keeps the DRBD resource attached, connected and large enough |

mod device;
mod directory;
mod worker;

use std::{collections::BTreeMap, convert::Infallible, io, process::Stdio, sync::Arc, time::Duration};

use api_client::{Client, Informer};
use api_types::core::Node;
use block_device::drbd;
use host::failures::Tracker;
use kubelet::LocalVolumes;
use local_volume::held::Stamp;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    sync::{Mutex, broadcast, watch},
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use self::worker::Worker;
use crate::volumes::{
    protocol::Versions,
    server::{Server, is_temporary},
};

const PART: &str = "replicated volumes";
/// How the names of Rudder's DRBD resources begin.
const PREFIX: &str = "rudder-";
const CHECK_PERIOD: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The pause after a server has refused the poll, as one of an earlier release does.
const REFUSED_DELAY: Duration = Duration::from_secs(60);
/// A worker that falls further behind with DRBD's events looks at its device anyway.
const EVENTS_MAX: usize = 256;

/// What the workers share.
struct Shared {
    node: String,
    server: Server,
    volumes: LocalVolumes,
    nodes: Informer<Node>,
    guard: Mutex<network::replicas::Guard>,
    /// The volumes that have a copy on this node, as far as a server's cache knows.
    versions: watch::Sender<Versions>,
    /// The volumes whose resources have changed.
    events: broadcast::Sender<String>,
    /// The volumes whose connections have changed.
    link_events: broadcast::Sender<String>,
}

/// A resource is named after its directory, so a new generation never meets the device of the former one.
fn resource_name(volume: &str, stamp: Stamp) -> String {
    format!("{PREFIX}{volume}.{}", stamp.inode)
}

fn volume_of(resource: &str) -> Option<&str> {
    Some(resource.strip_prefix(PREFIX)?.rsplit_once('.')?.0)
}

/// Runs until the future is dropped, and leaves the devices as they are.
pub(crate) async fn run(client: Client, node: String, volumes: LocalVolumes) -> Infallible {
    let shared = Arc::new(Shared {
        node,
        server: Server::new(client.clone()),
        volumes,
        nodes: client.informer(),
        guard: Mutex::default(),
        versions: watch::Sender::default(),
        events: broadcast::Sender::new(EVENTS_MAX),
        link_events: broadcast::Sender::new(EVENTS_MAX),
    });
    tokio::select! {
        never = poll(&shared) => never,
        never = supervise(&shared) => never,
    }
}

async fn poll(shared: &Shared) -> Infallible {
    loop {
        let known = shared.versions.borrow().clone();
        let delay = match shared.server.replicas(&known).await {
            Ok(versions) if versions != known => {
                shared.versions.send_replace(versions);
                continue;
            }
            Ok(_) => RETRY_DELAY,
            Err(error) => {
                debug!(%error, "cannot list this node's replicated volumes");
                if is_temporary(&error) { RETRY_DELAY } else { REFUSED_DELAY }
            }
        };
        // A delay: nothing announces that a server which fails, or which does not hold the poll, has recovered.
        sleep(delay).await;
    }
}

/// Keeps a worker for each volume that is listed, or that still has a resource.
async fn supervise(shared: &Arc<Shared>) -> Infallible {
    let tracker = Tracker::new(PART);
    let mut versions = shared.versions.subscribe();
    let mut workers: BTreeMap<String, AbortOnDropHandle<()>> = BTreeMap::new();
    let mut events: Option<AbortOnDropHandle<io::Result<()>>> = None;
    // A machine whose DRBD is not Rudder's may lack the programs.
    let existing = shared.volumes.on_device("", drbd::list).await.unwrap_or_default();
    let mut wanted: Vec<String> =
        existing.iter().filter_map(|state| volume_of(&state.name)).map(String::from).collect();
    loop {
        let had_workers = !workers.is_empty();
        workers.retain(|_, worker| !worker.is_finished());
        wanted.extend(versions.borrow_and_update().keys().cloned());
        for volume in wanted.drain(..) {
            let start = || AbortOnDropHandle::new(host::task::spawn(Worker::new(shared.clone(), &volume).run()));
            workers.entry(volume.clone()).or_insert_with(start);
        }
        if workers.is_empty() {
            events = None;
            if had_workers && let Err(error) = shared.guard.lock().await.remove().await {
                debug!(%error, "the ports of replicated volumes stay closed");
            }
            tracker.succeeded();
            let _ = versions.changed().await;
            continue;
        }
        if drbd::is_loaded() && events.as_ref().is_none_or(|events| events.is_finished()) {
            events = Some(AbortOnDropHandle::new(host::task::spawn(follow_events(shared.clone()))));
        }
        tracker.set(Vec::from_iter(shared.guard.lock().await.restore().await.err().map(|error| error.to_string())));
        tokio::select! {
            _ = versions.changed() => {}
            // Poll, because there is no event for a reload of the firewall.
            () = sleep(CHECK_PERIOD) => {}
        }
    }
}

/// The program begins with a line for each resource, so no change before its start is missed.
async fn follow_events(shared: Arc<Shared>) -> io::Result<()> {
    let mut command = tokio::process::Command::from(drbd::events());
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().expect("the output is piped")).lines();
    while let Some(line) = lines.next_line().await? {
        if let Some(volume) = drbd::subject(&line).and_then(volume_of) {
            // There may be no worker.
            if drbd::is_about_link(&line) {
                let _ = shared.link_events.send(volume.to_owned());
            }
            let _ = shared.events.send(volume.to_owned());
        }
    }
    Ok(())
}

/// Lets the I/O of all suspended volumes fail, so that their pods can be removed. `kill` must first end the writers.
pub(crate) async fn abandon_suspended(kill: impl AsyncFn(&str) -> io::Result<()>) -> io::Result<()> {
    for state in own_resources().iter().filter(|state| state.is_suspended) {
        kill(volume_of(&state.name).unwrap_or_default()).await?;
        state.abandon()?;
    }
    Ok(())
}

/// Removes all of Rudder's resources, which must be unused. It blocks.
pub(crate) fn remove_all() -> io::Result<()> {
    own_resources().iter().try_for_each(drbd::State::remove)
}

fn own_resources() -> Vec<drbd::State> {
    drbd::list().unwrap_or_default().into_iter().filter(|state| volume_of(&state.name).is_some()).collect()
}
