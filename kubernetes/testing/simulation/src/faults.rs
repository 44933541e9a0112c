//! Injects the faults. Each heals by itself.

use std::{ops::Range, time::Duration};

use rand::seq::IndexedRandom;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    actors, control_plane,
    disturbances::{RequestFault, WatchEnd},
    host, kubelet,
    machine::State,
    schedule::{Fault, Pending},
    world::{World, tell},
};

fn seconds(range: Range<u64>) -> Duration {
    Duration::from_millis(rand::random_range(range.start * 1000..range.end * 1000))
}

/// Nothing happens until the schedule starts it.
pub fn prepare(world: &'static World, write: usize, fault: Fault) -> Pending {
    let course = Box::pin(async move {
        tell(format_args!("FAULT {fault:?}"));
        inject(world, fault).await;
        tell(format_args!("HEALED {fault:?}"));
    });
    Pending { write, fault, course }
}

/// Returns when the fault has healed.
async fn inject(world: &'static World, fault: Fault) {
    match fault {
        Fault::ControllersCrash => restart_controllers(world).await,
        Fault::ApiServerCrash => restart_api_server(world, false).await,
        Fault::StoreRestored => restart_api_server(world, true).await,
        Fault::LostResponses => disturb_requests(world, RequestFault::LostResponse).await,
        Fault::Conflicts => disturb_requests(world, RequestFault::Conflict).await,
        Fault::TooManyRequests => disturb_requests(world, RequestFault::TooManyRequests).await,
        Fault::InternalErrors => disturb_requests(world, RequestFault::InternalError).await,
        Fault::WatchesLag => disturb_watches(world, None).await,
        Fault::WatchesBreak => disturb_watches(world, Some(WatchEnd::Break)).await,
        Fault::WatchesExpire => disturb_watches(world, Some(WatchEnd::Expire)).await,
        Fault::StoreDisconnects => disconnect_store(world).await,
        Fault::SecondLeader => replace_leader(world).await,
        Fault::NodeVanishes => remove_node(world).await,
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
