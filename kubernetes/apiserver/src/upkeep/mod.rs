//! What the server does without being asked: it keeps its own service and lease, and clears up.

mod compaction;
mod endpoints;
mod identity;
mod progress;

use std::{sync::Arc, time::Duration};

use schema::{Object, ObjectExt, time};
use serde_json::json;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::{
    Status, View,
    inside::Inside,
    registry::Registry,
    rules::service::repair::{self, Repair},
};

/// Writes what belongs to this server, and keeps it current until the server stops. `port`: where it listens.
pub async fn start(registry: &Arc<Registry>, port: Option<u16>, tasks: &TaskTracker) -> Result<(), Status> {
    progress::check(registry).await;
    tasks.spawn(registry.stopping.clone().run_until_cancelled_owned(progress::run(registry.clone())));
    let inside = Inside(registry.clone());
    tasks.spawn(repair::follow_deleted_addresses(inside.clone()));
    let mut repair = Repair::default();
    repair.run(registry).await?;
    let serving = inside.clone();
    let write_service = move || {
        let inside = serving.clone();
        async move { endpoints::write_service(&inside, port.unwrap_or(6443)).await }
    };
    // Of several servers that start together, another one may be writing it.
    if let Err(status) = write_service().await {
        warn!(%status, "the service kubernetes is not written yet");
    }
    every(registry, tasks, endpoints::PUBLISH, write_service);
    ensure(&inside, ("", "configmaps"), token_tracking(), |_, _| {}).await?;
    let (repairing, repair) = (registry.clone(), Arc::new(tokio::sync::Mutex::new(repair)));
    every(registry, tasks, Repair::interval(registry), move || {
        let (registry, repair) = (repairing.clone(), repair.clone());
        async move { repair.lock().await.run(&registry).await }
    });
    let identity = identity::Identity::new(registry);
    identity.renew(&inside).await?;
    let (renewing, identity) = (inside.clone(), Arc::new(identity));
    every(registry, tasks, identity::RENEW, move || {
        let (inside, identity) = (renewing.clone(), identity.clone());
        async move { identity.renew(&inside).await }
    });
    if let Err(status) = identity::sweep(&inside).await {
        warn!(%status, "the leases of servers that are gone stay for now");
    }
    let sweeping = inside.clone();
    every(registry, tasks, identity::SWEEP, move || {
        let inside = sweeping.clone();
        async move { identity::sweep(&inside).await }
    });
    if let (Some(address), Some(port)) = (registry.config.advertise, port) {
        let place = endpoints::Place { address, port };
        // The server is of use without it, at an address that endpoints may not have for example.
        if let Err(status) = place.publish(&inside).await {
            warn!(%status, %address, "the service kubernetes does not lead here");
        }
        let publishing = inside.clone();
        every(registry, tasks, endpoints::PUBLISH, move || {
            let inside = publishing.clone();
            async move { place.publish(&inside).await }
        });
        let registry = registry.clone();
        tasks.spawn(async move {
            registry.leaving.cancelled().await;
            if let Err(status) = place.withdraw(&Inside(registry)).await {
                warn!(%status, "the endpoint of the service kubernetes stays until it expires");
            }
        });
    }
    for client in registry.storage.clients() {
        tasks.spawn(compaction::run(registry.clone(), client.clone()));
    }
    Ok(())
}

/// Since when it is noted which tokens in Secrets are used: others may go a year later.
fn token_tracking() -> Object {
    let today = time::format(time::now());
    json!({
        "kind": "ConfigMap", "apiVersion": "v1",
        "metadata": {"namespace": "kube-system", "name": "kube-apiserver-legacy-service-account-token-tracking"},
        "data": {"since": today.split_once('T').map_or("", |(day, _)| day)},
    })
}

/// Does something again and again until the server stops. A failure is told, and the next time may do better.
fn every<F, A>(registry: &Registry, tasks: &TaskTracker, pause: Duration, act: A)
where
    F: Future<Output = Result<(), Status>> + Send + 'static,
    A: Fn() -> F + Send + 'static,
{
    let leaving = registry.leaving.clone();
    tasks.spawn(async move {
        // What takes long does not put off the next time.
        let mut times = interval_at(Instant::now() + pause, pause);
        times.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            tokio::select! {
                () = leaving.cancelled() => return,
                _ = times.tick() => {}
            }
            if let Err(status) = act().await {
                warn!(%status, "upkeep has failed, and is tried again");
            }
        }
    });
}

/// Makes an object be there, and be like this: `merge` puts what is wanted into what is there.
async fn ensure(
    inside: &Inside,
    (group, plural): (&str, &str),
    wanted: Object,
    merge: impl Fn(&mut Object, &Object),
) -> Result<(), Status> {
    loop {
        let done = match inside.get(group, plural, wanted.namespace(), wanted.name()).await {
            Ok(found) => {
                let mut object = Object::clone(&found);
                merge(&mut object, &wanted);
                if object == *found {
                    return Ok(());
                }
                inside.update(group, plural, "", object).await
            }
            Err(status) if status.is_not_found() => inside.create(group, plural, wanted.clone()).await,
            Err(status) => return Err(status),
        };
        match done {
            Err(status) if status.is_conflict() || status.is_already_exists() => {}
            done => return done.map(drop),
        }
    }
}
