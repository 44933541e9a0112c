//! Custom resources: definitions make the server serve more kinds while it runs.
//!
//! One task follows all definitions. It says which names each may have, puts what is established into the catalog, and
//! deletes the objects of a definition that is to go.

mod conditions;
mod conversion;
mod form;
mod names;
mod resource;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

pub use conditions::{has_readable_authority, set as set_condition};
pub use conversion::Conversion;
pub use form::{Schemas, fit};
use futures::StreamExt;
pub use resource::{Custom, Scale};
use schema::{Object, ObjectExt};
use serde_json::Value;
use tokio::sync::oneshot;
use tracing::warn;

use crate::{Change, Status, View, catalog::Resource, inside::Inside, registry::Registry, storage::At};

const GROUP: &str = "apiextensions.k8s.io";
const PLURAL: &str = "customresourcedefinitions";
pub const FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";
/// Why no object is made of a definition that is to go.
pub const ENDING: &str = "create not allowed while custom resource definition is terminating";
/// How long to wait for objects that others still have to let go.
const PAUSE: Duration = Duration::from_secs(1);

/// What a definition gets when somebody wants it to be gone.
pub fn end(definition: &mut Object) {
    let mut finalizers = definition.items("/metadata/finalizers").to_vec();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        finalizers.push(FINALIZER.into());
        definition["metadata"]["finalizers"] = finalizers.into();
    }
    let message = "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
    conditions::set(&mut definition["status"], "Terminating", "True", "InstanceDeletionPending", message);
}

/// Objects are written in this version from now on.
pub fn note_stored_version(definition: &mut Object) {
    let Some(stored) = resource::stored_version(definition).map(Value::from) else { return };
    let mut versions = definition.items("/status/storedVersions").to_vec();
    if !versions.contains(&stored) {
        versions.push(stored);
        definition["status"]["storedVersions"] = versions.into();
    }
}

/// Follows definitions until the server stops. Returns when all that were there at the start are served.
pub async fn start(registry: &Arc<Registry>, tasks: &tokio_util::task::TaskTracker) {
    let (sender, ready) = oneshot::channel();
    tasks.spawn(follow(Inside(registry.clone()), sender));
    // An error means that the server stops already.
    let _ = ready.await;
}

async fn follow(inside: Inside, ready: oneshot::Sender<()>) {
    let view: Arc<dyn View> = Arc::new(inside.clone());
    let mut known: BTreeMap<String, Arc<Object>> = BTreeMap::new();
    let (mut ready, mut is_synced) = (Some(ready), false);
    let mut changes = inside.watch(GROUP, PLURAL);
    while let Some(change) = changes.next().await {
        match change {
            Change::Reset => {
                known.clear();
                is_synced = false;
                continue;
            }
            Change::Applied(definition) => {
                let name = definition.name().to_owned();
                if definition.is_deleted() {
                    let is_new = known.get(&name).is_none_or(|before| !before.is_deleted());
                    if is_new {
                        tokio::spawn(clean(inside.clone(), definition.clone()));
                    }
                }
                known.insert(name.clone(), definition);
                // In a part of the state, names that another definition has would seem free.
                if is_synced {
                    settle(&inside, &name, &mut known).await;
                }
            }
            Change::Deleted(definition) => {
                known.remove(definition.name());
                // Names may be free now.
                let waiting = known.iter().filter(|(_, other)| !other.is_condition_true("NamesAccepted"));
                for name in waiting.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
                    settle(&inside, &name, &mut known).await;
                }
            }
            Change::Synced => {
                is_synced = true;
                for name in known.keys().cloned().collect::<Vec<_>>() {
                    settle(&inside, &name, &mut known).await;
                }
                publish(&inside.0, &known, &view);
                if let Some(ready) = ready.take() {
                    let _ = ready.send(());
                }
                continue;
            }
        }
        // A part of the state would take the other definitions out of service.
        if is_synced {
            publish(&inside.0, &known, &view);
        }
    }
}

/// Puts what is established into the catalog.
fn publish(registry: &Registry, known: &BTreeMap<String, Arc<Object>>, view: &Arc<dyn View>) {
    let prefix = format!("/{}", registry.config.store_prefix.trim_matches('/'));
    let established = known.values().filter(|definition| definition.is_condition_true("Established"));
    let before = registry.catalog();
    let before = || before.resources().iter().filter_map(|resource| Some((resource, resource.custom.as_ref()?)));
    let resources = established.flat_map(|definition| {
        // To read a schema and its expressions takes long, and most definitions are as they were.
        let same = before().filter(|(_, custom)| Arc::ptr_eq(&custom.definition, definition));
        let same: Vec<Arc<Resource>> = same.map(|(resource, _)| resource.clone()).collect();
        if !same.is_empty() {
            return same;
        }
        let alike = before().find(|(_, custom)| is_served_alike(&custom.definition, definition));
        resource::resources(
            definition,
            &prefix,
            view,
            &alike.map(|(_, custom)| custom.retired.clone()).unwrap_or_default(),
        )
    });
    registry.serve_custom(resources.collect());
    for (_, custom) in before() {
        if !known.get(custom.definition.name()).is_some_and(|now| is_served_alike(&custom.definition, now)) {
            custom.retired.cancel();
        }
    }
}

fn is_served_alike(a: &Arc<Object>, b: &Arc<Object>) -> bool {
    let names = |definition: &Object| definition.pointer("/status/acceptedNames").cloned();
    Arc::ptr_eq(a, b) || a.uid() == b.uid() && a["spec"] == b["spec"] && names(a) == names(b)
}

/// Writes which names a definition may have, and its conditions.
async fn settle(inside: &Inside, name: &str, known: &mut BTreeMap<String, Arc<Object>>) {
    let Some(definition) = known.get(name).filter(|definition| !definition.is_deleted()).cloned() else { return };
    let mut status = names::status(&definition, known.values().map(AsRef::as_ref));
    conditions::judge(&definition, &mut status);
    if status == definition["status"] {
        return;
    }
    let mut changed = Object::clone(&definition);
    changed["status"] = status;
    match inside.update(GROUP, PLURAL, "status", changed).await {
        // What comes next is the newer one.
        Err(status) if status.is_conflict() || status.is_not_found() => {}
        Err(status) => warn!(%status, definition = definition.name(), "its names are not settled"),
        // The next definition may be settled before this write's event arrives.
        Ok(settled) => drop(known.insert(name.to_owned(), settled)),
    }
}

/// Deletes all objects of a definition, then lets it go.
async fn clean(inside: Inside, definition: Arc<Object>) {
    let view: Arc<dyn View> = Arc::new(inside.clone());
    let prefix = format!("/{}", inside.0.config.store_prefix.trim_matches('/'));
    let resource = resource::stored(&definition, &prefix, &view);
    loop {
        match sweep(&inside, &definition, resource.as_ref()).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(status) => warn!(%status, definition = definition.name(), "its objects are not deleted yet"),
        }
        tokio::select! {
            () = inside.0.stopping.cancelled() => return,
            // Finalizers of the objects are somebody else's work: it is looked again.
            () = tokio::time::sleep(PAUSE) => {}
        }
    }
}

/// One try. True if the definition is gone.
async fn sweep(inside: &Inside, definition: &Object, resource: Option<&Arc<Resource>>) -> Result<bool, Status> {
    if let Some(resource) = resource {
        let page = inside.0.storage.of(resource).list(&resource.prefix(""), &[], 0, At::Newest).await?;
        for item in &page.items {
            let object = resource.decode(&item.value, item.revision)?;
            if !object.is_deleted() {
                inside.delete(resource, object.namespace(), object.name()).await?;
            }
        }
        if inside.0.storage.count(&resource.prefix("")).await? > 0 {
            return Ok(false);
        }
    }
    let newest = match inside.get(GROUP, PLURAL, "", definition.name()).await {
        Err(status) if status.is_not_found() => return Ok(true),
        newest => newest?,
    };
    let mut last = Object::clone(&newest);
    let finalizers = newest.items("/metadata/finalizers").iter().filter(|finalizer| *finalizer != FINALIZER);
    last["metadata"]["finalizers"] = finalizers.cloned().collect::<Vec<_>>().into();
    match inside.update(GROUP, PLURAL, "", last).await {
        Err(status) if status.is_conflict() => Ok(false),
        Err(status) if status.is_not_found() => Ok(true),
        done => done.map(|_| true),
    }
}
