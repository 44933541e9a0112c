//! Post-start controllers: the `kubernetes` Service, the identity Lease, Service IP repair and compaction.

pub mod api_services;
mod compaction;
pub mod crds;
mod endpoints;
pub mod identity;
mod presence;
mod watch_progress;

use std::{sync::Arc, time::Duration};

use host::task::SpawnTracked as _;
use schema::{Object, ObjectExt, time};
use serde_json::json;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::{
    api::Status,
    loopback::View,
    registry::{
        Registry,
        loopback::LoopbackClient,
        strategies::service::repair::{self, Repair},
    },
    storage::is_leader_change,
};

/// How many elections one step of the start may meet.
const ELECTIONS_MAX: usize = 4;

/// Runs the first sync of the controllers and keeps them running until shutdown. `port` is the serving port.
pub async fn start(registry: &Arc<Registry>, port: Option<u16>, tasks: &TaskTracker) -> Result<(), Status> {
    watch_progress::check(registry).await;
    tasks.spawn_boxed(registry.stopping.clone().run_until_cancelled_owned(watch_progress::run(registry.clone())));
    tasks.spawn_boxed(registry.stopping.clone().run_until_cancelled_owned(registry.storage.clone().expire_guesses()));
    let loopback = LoopbackClient(registry.clone());
    tasks.spawn_boxed(repair::follow_deleted_addresses(loopback.clone()));
    let mut repair = Repair::default();
    if let Err(status) = repair.run(registry).await {
        if !is_leader_change(&status) && !is_full(&status) {
            return Err(status);
        }
        warn!(%status, "failed to repair the Services' allocations; retrying");
    }
    let serving = loopback.clone();
    let write_service = move || {
        let loopback = serving.clone();
        async move { endpoints::write_service(&loopback, port.unwrap_or(6443)).await }
    };
    // Another server that is starting at the same time may be writing it.
    if let Err(status) = write_service().await {
        warn!(%status, "failed to write the kubernetes Service; retrying");
    }
    spawn_periodic(registry, tasks, endpoints::RECONCILE_INTERVAL, write_service);
    across_elections(|| ensure(&loopback, ("", "configmaps"), token_tracking(), |_, _| {})).await?;
    let repairing = registry.clone();
    let repair = Arc::new(tokio::sync::Mutex::new(repair));
    spawn_periodic(registry, tasks, Repair::interval(registry), move || {
        let registry = repairing.clone();
        let repair = repair.clone();
        async move { repair.lock().await.run(&registry).await }
    });
    let identity = identity::Identity::new(registry);
    across_elections(|| identity.renew(&loopback)).await?;
    let renewing = loopback.clone();
    let identity = Arc::new(identity);
    spawn_periodic(registry, tasks, identity::RENEW_INTERVAL, move || {
        let loopback = renewing.clone();
        let identity = identity.clone();
        async move { identity.renew(&loopback).await }
    });
    if let Err(status) = identity::delete_expired(&loopback).await {
        warn!(%status, "failed to delete expired API server identity Leases");
    }
    let collecting = loopback.clone();
    spawn_periodic(registry, tasks, identity::GC_INTERVAL, move || {
        let loopback = collecting.clone();
        async move { identity::delete_expired(&loopback).await }
    });
    if let (Some(address), Some(port)) = (registry.config.advertise, port) {
        presence::start(registry, endpoints::Endpoint { address, port }, tasks).await;
    }
    for client in registry.storage.clients() {
        tasks.spawn_boxed(compaction::run(registry.clone(), client.clone()));
    }
    Ok(())
}

/// Repeats an idempotent step of the start if an election in the store interrupts it, as when servers start together.
/// A full store ends the step, but not the start: only a running server lets objects be deleted.
pub async fn across_elections<F: Future<Output = Result<(), Status>>>(step: impl Fn() -> F) -> Result<(), Status> {
    for _ in 0..ELECTIONS_MAX {
        match step().await {
            Err(status) if is_leader_change(&status) => warn!(%status, "a step of the start was interrupted; retrying"),
            Err(status) if is_full(&status) => {
                warn!(%status, "a step of the start is left out, because the store is full");
                return Ok(());
            }
            done => return done,
        }
    }
    step().await
}

/// The store's errors reach a status as their text.
fn is_full(status: &Status) -> bool {
    status.message.contains(&client::EtcdError::NoSpace.to_string())
}

/// The ConfigMap that records when legacy token tracking began. Unused tokens may be cleaned up a year later.
fn token_tracking() -> Object {
    let today = time::format(time::now());
    json!({
        "kind": "ConfigMap", "apiVersion": "v1",
        "metadata": {"namespace": "kube-system", "name": "kube-apiserver-legacy-service-account-token-tracking"},
        "data": {"since": today.split_once('T').map_or("", |(day, _)| day)},
    })
}

/// Runs `act` periodically until shutdown. A failure is logged and retried on the next tick.
fn spawn_periodic<F, A>(registry: &Registry, tasks: &TaskTracker, interval: Duration, act: A)
where
    F: Future<Output = Result<(), Status>> + Send + 'static,
    A: Fn() -> F + Send + 'static,
{
    let shutting_down = registry.shutting_down.clone();
    tasks.spawn_boxed(async move {
        // A slow run does not shift the schedule.
        let mut ticks = interval_at(Instant::now() + interval, interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            tokio::select! {
                () = shutting_down.cancelled() => return,
                _ = ticks.tick() => {}
            }
            if let Err(status) = act().await {
                warn!(%status, "a post-start controller failed; retrying");
            }
        }
    });
}

/// Creates the object or updates it. `merge` copies the desired fields into the existing object.
async fn ensure(
    loopback: &LoopbackClient,
    (group, plural): (&str, &str),
    desired: Object,
    merge: impl Fn(&mut Object, &Object),
) -> Result<(), Status> {
    loop {
        let done = match loopback.get(group, plural, desired.namespace(), desired.name()).await {
            Ok(found) => {
                let mut object = Object::clone(&found);
                merge(&mut object, &desired);
                if object == *found {
                    return Ok(());
                }
                loopback.update(group, plural, "", object).await
            }
            Err(status) if status.is_not_found() => loopback.create(group, plural, desired.clone()).await,
            Err(status) => return Err(status),
        };
        match done {
            Err(status) if status.is_conflict() || status.is_already_exists() => {}
            done => return done.map(drop),
        }
    }
}
