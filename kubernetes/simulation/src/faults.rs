//! What goes wrong in a run. Each fault starts right after a write, and heals by itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};
use tokio::{sync::oneshot, time::sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    actors, control_plane, host,
    kubelet::{self, State},
    world::{World, tell},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// The process with controllers and scheduler dies before it sees the response to the write.
    ControllersCrash,
    /// The API server dies, and half of the time the controllers with it.
    ApiServerCrash,
    /// Requests are executed, but end in a timeout or a reset connection.
    LostResponses,
    /// Objects change just before a write to them arrives.
    Conflicts,
    /// Requests get 429.
    TooManyRequests,
    /// Requests get 500.
    InternalErrors,
    /// The watches of some resources deliver nothing for a while.
    WatchesLag,
    /// The watches of some resources lag, and then lose their connection.
    WatchesBreak,
    /// The watches of some resources lag, and then end with 410.
    WatchesExpire,
    /// The API server's watches of the store lag. Then it loses its connection, and the history is compacted.
    StoreDisconnects,
    /// The leader's requests are delayed until another process has taken over.
    SecondLeader,
    /// The store goes back to a backup. The control plane restarts, and the kubelets keep running.
    StoreRestored,
    /// A node is powered off or cut off, and returns.
    NodeVanishes,
}

#[derive(Clone, Copy, Debug)]
pub enum RequestFault {
    LostResponse,
    Conflict,
    TooManyRequests,
    InternalError,
}

#[derive(Clone, Copy)]
pub enum WatchEnd {
    Break,
    Expire,
}

/// What is wrong right now. The times are those of [`host::elapsed`].
#[derive(Default)]
pub struct Disturbances {
    /// Each fault strikes a request with its probability, until its time.
    request_faults: Vec<(RequestFault, f64, Duration)>,
    /// By resource.
    pub stalled_until: BTreeMap<String, Duration>,
    /// The host and resource of each open watch.
    watches: Vec<(String, String, oneshot::Sender<WatchEnd>)>,
    /// The hosts whose requests wait for the token.
    pub held: BTreeMap<String, CancellationToken>,
    /// The hosts whose requests fail.
    pub cut_off: BTreeSet<String>,
    pub store_connections: Vec<CancellationToken>,
    pub store_watches_stalled_until: Duration,
}

impl Disturbances {
    /// Holds back the watch events of a resource. An earlier stall that lasts longer stays.
    pub fn stall(&mut self, resource: &str, duration: Duration) {
        let until = self.stalled_until.entry(resource.to_owned()).or_default();
        *until = (*until).max(host::elapsed() + duration);
    }

    pub fn request_fault(&self) -> Option<RequestFault> {
        let mut current = self.request_faults.iter().filter(|(.., until)| host::elapsed() < *until);
        current.find(|(_, probability, _)| rand::random_bool(*probability)).map(|(fault, ..)| *fault)
    }

    pub fn register_watch(&mut self, host: &str, resource: &str) -> oneshot::Receiver<WatchEnd> {
        let (sender, receiver) = oneshot::channel();
        self.watches.push((host.to_owned(), resource.to_owned(), sender));
        receiver
    }

    /// Ends the watches for whose host and resource `is_struck` holds.
    pub fn end_watches(&mut self, end: WatchEnd, is_struck: impl Fn(&str, &str) -> bool) {
        for (.., sender) in self.watches.extract_if(.., |(host, resource, _)| is_struck(host, resource)) {
            // The watch may have ended already.
            let _ = sender.send(end);
        }
    }
}

/// The faults of a run.
#[derive(Default)]
pub struct Schedule {
    /// Each fault with the number of the write that starts it.
    pub pending: Vec<(usize, Fault)>,
    pub started: Vec<Fault>,
    /// The resources that the scene writes. Watch faults choose among them.
    pub resources: Vec<String>,
    pub active: TaskTracker,
}

impl Schedule {
    /// One to four of `faults`, spread over a scene that has `writes` writes.
    pub fn random(faults: &[Fault], writes: usize) -> Vec<(usize, Fault)> {
        let one = |_| Some((rand::random_range(1..=writes.max(1)), *faults.choose(&mut rand::rng())?));
        (0..rand::random_range(1..=4)).filter_map(one).collect()
    }

    pub fn start_due(&mut self, world: &'static World, writes: usize) {
        for (_, fault) in self.pending.extract_if(.., |(at, _)| *at <= writes) {
            self.started.push(fault);
            self.active.spawn(async move {
                tell(format_args!("FAULT {fault:?}"));
                fault.inject(world).await;
                tell(format_args!("HEALED {fault:?}"));
            });
        }
    }
}

fn seconds(range: Range<u64>) -> Duration {
    Duration::from_millis(rand::random_range(range.start * 1000..range.end * 1000))
}

impl Fault {
    /// Returns when the fault has healed.
    async fn inject(self, world: &'static World) {
        match self {
            Self::ControllersCrash => restart_controllers(world).await,
            Self::ApiServerCrash => restart_api_server(world, false).await,
            Self::StoreRestored => restart_api_server(world, true).await,
            Self::LostResponses => disturb_requests(world, RequestFault::LostResponse).await,
            Self::Conflicts => disturb_requests(world, RequestFault::Conflict).await,
            Self::TooManyRequests => disturb_requests(world, RequestFault::TooManyRequests).await,
            Self::InternalErrors => disturb_requests(world, RequestFault::InternalError).await,
            Self::WatchesLag => disturb_watches(world, None).await,
            Self::WatchesBreak => disturb_watches(world, Some(WatchEnd::Break)).await,
            Self::WatchesExpire => disturb_watches(world, Some(WatchEnd::Expire)).await,
            Self::StoreDisconnects => disconnect_store(world).await,
            Self::SecondLeader => replace_leader(world).await,
            Self::NodeVanishes => remove_node(world).await,
        }
    }
}

pub async fn restart_controllers(world: &'static World) {
    let _restarting = world.control_plane.restarts.lock().await;
    world.control_plane.crash_controllers();
    sleep(seconds(0..5)).await;
    control_plane::start_controllers(world);
}

async fn restart_api_server(world: &'static World, restores: bool) {
    let _restarting = world.control_plane.restarts.lock().await;
    let with_controllers = restores || rand::random();
    world.control_plane.crash_api_server();
    if with_controllers {
        world.control_plane.crash_controllers();
    }
    sleep(seconds(1..10)).await;
    if restores {
        world.restore();
        world.history.lock().was_restored = true;
    }
    control_plane::start_api_server(world).await;
    if with_controllers {
        control_plane::start_controllers(world);
    }
}

async fn disturb_requests(world: &World, fault: RequestFault) {
    let duration = seconds(1..20);
    world.disturbances.lock().request_faults.push((fault, rand::random_range(0.1..0.6), host::elapsed() + duration));
    sleep(duration).await;
}

async fn disturb_watches(world: &World, end: Option<WatchEnd>) {
    let duration = seconds(1..30);
    let mut struck = world.schedule.lock().resources.clone();
    let certain = struck.choose(&mut rand::rng()).cloned();
    struck.retain(|resource| rand::random_bool(0.4) || certain.as_ref() == Some(resource));
    tell(format_args!("the watches of {struck:?} stall"));
    struck.iter().for_each(|resource| world.disturbances.lock().stall(resource, duration));
    sleep(duration - Duration::from_millis(1)).await;
    if let Some(end) = end {
        world.disturbances.lock().end_watches(end, |_, resource| struck.iter().any(|one| one == resource));
    }
}

async fn disconnect_store(world: &World) {
    let duration = seconds(0..5);
    world.disturbances.lock().store_watches_stalled_until = host::elapsed() + duration + Duration::from_millis(1);
    sleep(duration).await;
    world.disturbances.lock().store_connections.drain(..).for_each(|connection| connection.cancel());
    let mut store = world.store.lock();
    store.compacted = store.revision;
}

async fn replace_leader(world: &'static World) {
    let _restarting = world.control_plane.restarts.lock().await;
    let released = CancellationToken::new();
    world.disturbances.lock().held.insert(world.control_plane.host(), released.clone());
    let old_process = world.control_plane.move_controllers();
    control_plane::start_controllers(world);
    let successor = world.control_plane.host();
    world.until(|objects| actors::leader(objects) == successor).await;
    sleep(seconds(0..3)).await;
    released.cancel();
    sleep(seconds(1..3)).await;
    old_process.cancel();
}

/// The node is back before pods with the default tolerations are evicted.
async fn remove_node(world: &'static World) {
    let name = kubelet::NODES[rand::random_range(0..kubelet::NODES.len())];
    let intended = || world.machines.lock()[name].intended;
    if intended() == State::Running {
        kubelet::set_state(world, name, if rand::random() { State::CutOff } else { State::PoweredOff });
        sleep(seconds(10..110)).await;
        kubelet::set_state(world, name, intended());
    }
}
