//! The APIService controllers. They check the availability of aggregated API servers, and register an APIService for
//! each local group version, so that clients see a single list.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt, future::ready};
use host::task::SpawnTracked as _;
use schema::{Object, ObjectExt};
use serde_json::json;
use tokio::sync::oneshot;
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::{
    api::{Status, set_condition},
    catalog::priorities,
    loopback::{Change, View},
    metrics::alerts,
    outbound::extension_server::ExtensionServer,
    registry::{Registry, loopback::LoopbackClient},
};

const GROUP: &str = "apiregistration.k8s.io";
const PLURAL: &str = "apiservices";
const AUTOMANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";
/// The interval between availability checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The check interval while an APIService is unavailable: its pods usually start when it is created.
const UNAVAILABLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Starts the autoregistration and availability controllers. Returns once all APIServices are listed; their groups are
/// unavailable until their first check passes.
pub async fn start(registry: &Arc<Registry>, tasks: &TaskTracker) {
    let (sender, known) = oneshot::channel();
    tasks.spawn_boxed(register(LoopbackClient(registry.clone())));
    tasks.spawn_boxed(run_availability_controller(LoopbackClient(registry.clone()), sender));
    // An error means that the server is already shutting down.
    let _ = known.await;
}

/// The autoregistration controller: keeps an APIService for each local group version.
async fn register(loopback: LoopbackClient) {
    let mut changed = loopback.0.catalog_changed();
    // A deleted APIService may have had the name of a local group version.
    let mut deleted =
        loopback.watch(GROUP, PLURAL).filter(|change| ready(matches!(change, Change::Deleted(_) | Change::Synced)));
    loop {
        changed.mark_unchanged();
        if let Err(status) = register_all(&loopback).await {
            warn!(%status, "failed to register the local APIServices; retrying");
            // There is no event for the store becoming writable again, so poll.
            tokio::time::sleep(Duration::from_secs(1)).await;
            continue;
        }
        tokio::select! {
            () = loopback.0.stopping.cancelled() => return,
            done = changed.changed() => if done.is_err() { return },
            next = deleted.next() => if next.is_none() { return },
        }
    }
}

async fn register_all(loopback: &LoopbackClient) -> Result<(), Status> {
    let existing = loopback.list(GROUP, PLURAL, "").await?;
    let mut local: BTreeMap<String, Object> = BTreeMap::new();
    for (group, versions) in loopback.0.catalog().groups() {
        for version in versions.iter().filter(|_| group != GROUP) {
            let built_in = priorities::of(&group, version);
            let (group_priority, version_priority) = built_in.unwrap_or(priorities::CUSTOM);
            let managed = if built_in.is_some() { "onstart" } else { "true" };
            let name = format!("{version}.{group}");
            let mut object = json!({
                "kind": "APIService", "apiVersion": "apiregistration.k8s.io/v1",
                "metadata": {"name": name, "labels": {AUTOMANAGED_LABEL: managed}},
                "spec": {
                    "version": version, "groupPriorityMinimum": group_priority, "versionPriority": version_priority,
                },
            });
            if !group.is_empty() {
                object["spec"]["group"] = group.as_ref().into();
            }
            local.insert(name, object);
        }
    }
    for object in &existing {
        if local.remove(object.name()).is_some() {
            // The server that created it may have died before its second write.
            if !object["spec"]["service"].is_object() && object.condition("Available").is_none() {
                set_available(loopback, object).await?;
            }
        } else if object.label(AUTOMANAGED_LABEL) == Some("true") && !object["spec"]["service"].is_object() {
            // An aggregated API with this label stays. Release 0.4.0 has stored `v1.metrics.k8s.io` with it.
            let catalog = loopback.0.catalog();
            if let Some(resource) = catalog.preferred(GROUP, PLURAL) {
                loopback.delete(resource, object).await?;
            }
        }
    }
    for (_, object) in local {
        match loopback.create(GROUP, PLURAL, object).await {
            Err(status) if status.is_already_exists() => {}
            created => set_available(loopback, &*created?).await?,
        }
    }
    Ok(())
}

async fn set_available(loopback: &LoopbackClient, local: &Object) -> Result<(), Status> {
    let mut object = local.clone();
    set_condition(&mut object["status"], "Available", "True", "Local", "Local APIServices are always available");
    match loopback.update(GROUP, PLURAL, "status", object).await {
        // Another server was faster.
        Err(status) if status.is_conflict() => Ok(()),
        written => written.map(drop),
    }
}

async fn run_availability_controller(loopback: LoopbackClient, synced: oneshot::Sender<()>) {
    let mut synced = Some(synced);
    let mut is_synced = false;
    let mut known: BTreeMap<String, Arc<Object>> = BTreeMap::new();
    let mut changes = loopback.watch(GROUP, PLURAL);
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    let mut renewals = loopback.0.renewed.subscribe();
    let is_remote = |object: &Object| object["spec"]["service"].is_object();
    loop {
        let has_changed = tokio::select! {
            _ = checks.tick() => !known.is_empty(),
            // A check also replaces the client certificate for the aggregated servers.
            Ok(()) = renewals.changed() => !known.is_empty(),
            change = changes.next() => match change {
                None => return,
                Some(Change::Reset) => { known.clear(); is_synced = false; false }
                Some(Change::Synced) => { is_synced = true; true }
                Some(Change::Applied(object)) => {
                    let before = known.get(object.name()).map(|before| before["spec"].clone());
                    let is_new = before.as_ref() != Some(&object["spec"]);
                    if is_remote(&object) {
                        known.insert(object.name().to_owned(), object);
                    } else {
                        known.remove(object.name());
                    }
                    is_new && (before.is_some() || !known.is_empty())
                }
                Some(Change::Deleted(object)) => known.remove(object.name()).is_some(),
            },
        };
        // Publishing a partial list would make the missing groups return 404.
        if has_changed && is_synced {
            if let Some(synced) = synced.take() {
                // The first check can take seconds. Until then these groups are unavailable, not missing.
                let unchecked = known.values().map(|object| {
                    Arc::new(ExtensionServer::new(loopback.0.proxy_client.read().as_ref(), object.clone()))
                });
                loopback.0.set_extension_servers(unchecked.collect());
                let _ = synced.send(());
            }
            check_all(&loopback, &known).await;
            if loopback.0.extension_servers().iter().any(|remote| remote.resources.is_none()) {
                checks.reset_after(UNAVAILABLE_CHECK_INTERVAL);
            }
        }
    }
}

async fn check_all(loopback: &LoopbackClient, known: &BTreeMap<String, Arc<Object>>) {
    let checks = known.values().map(|object| async {
        let mut remote = ExtensionServer::new(loopback.0.proxy_client.read().as_ref(), object.clone());
        let group_version_path = format!("apis/{}/{}", remote.group, remote.version);
        let found = remote.check(loopback, &format!("/{group_version_path}")).await;
        if found.is_ok() {
            // Not every server publishes OpenAPI v3.
            let documents = remote.read(loopback, "/openapi/v3").await.unwrap_or_default();
            let url = documents["paths"][&group_version_path]["serverRelativeURL"].as_str();
            remote.openapi_hash = url.map(|url| url.split_once("?hash=").map_or("", |(_, hash)| hash).to_owned());
        }
        let (value, reason, message) = match &found {
            Ok(_) => ("True", "Passed", "all checks passed"),
            Err((reason, message)) => ("False", *reason, message.as_str()),
        };
        alerts::aggregated(object.name(), found.is_err().then_some(reason));
        let mut changed = Object::clone(object);
        if !changed["status"].is_object() {
            changed["status"] = json!({});
        }
        set_condition(&mut changed["status"], "Available", value, reason, message);
        if changed["status"] != object["status"]
            && let Err(status) = loopback.update(GROUP, PLURAL, "status", changed).await
            && !status.is_conflict()
            && !status.is_not_found()
        {
            warn!(%status, server = object.name(), "failed to update the APIService's Available condition");
        }
        remote.resources = found.ok();
        Arc::new(remote)
    });
    let remotes = futures::future::join_all(checks).await;
    for gone in loopback.0.extension_servers().iter().filter(|remote| !known.contains_key(remote.object.name())) {
        alerts::forget_aggregated(gone.object.name());
    }
    loopback.0.set_extension_servers(remotes);
}
