//! Mirror pods: how the API shows static pods. They follow what the node does; deleting one ends nothing.

use std::{sync::Arc, time::Duration};

use api_client::{
    Client, DeleteOptions, Error, Patch,
    resource::{NODES, PODS},
};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tracing::debug;

use super::{
    manifest::HASH,
    report::{Written, difference},
};

const MIRROR: &str = "kubernetes.io/config.mirror";
const RETRY: Duration = Duration::from_millis(500);

pub fn is_mirror(pod: &Object) -> bool {
    pod.annotation(MIRROR).is_some()
}

/// Keeps the mirror of a static pod there and its status true. `changed` says that something was done to it.
pub async fn keep(
    client: Client,
    mut node: watch::Receiver<Option<Object>>,
    pod: Object,
    mut newest: watch::Receiver<Value>,
    told: watch::Sender<Written>,
    changed: Arc<Notify>,
) {
    loop {
        let wanted = newest.borrow_and_update().clone();
        match write(&client, &mut node, &pod, &wanted).await {
            Ok(()) => {
                told.send_replace(Written::Status(wanted));
                tokio::select! {
                    news = newest.changed() => if news.is_err() { return },
                    () = changed.notified() => {}
                }
            }
            Err(error) => {
                debug!(%error, pod = pod.name(), "mirror pod not written yet");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

async fn write(
    client: &Client,
    node: &mut watch::Receiver<Option<Object>>,
    pod: &Object,
    status: &Value,
) -> Result<(), Error> {
    let (namespace, name) = (pod.namespace(), pod.name());
    let hash = pod.annotation(HASH).unwrap_or_default();
    let known = loop {
        match client.get(&PODS, namespace, name).await {
            Ok(known) if known.annotation(MIRROR) == Some(hash) && !known.is_deleted() => break known,
            Ok(other) => remove(client, &other).await?,
            // A node may not even ask for a pod that is not there.
            Err(error) if error.is_not_found() || error.code() == Some(403) => {
                let owner = match node.wait_for(Option::is_some).await {
                    Ok(node) => node.clone().unwrap_or_default(),
                    // The kubelet ends.
                    Err(_) => return Ok(()),
                };
                break client.create(&PODS, &mirror(pod, &owner)).await?;
            }
            Err(error) => return Err(error),
        }
    };
    let Some(status) = difference(&known["status"], status) else { return Ok(()) };
    let patch = Patch::Strategic(json!({"metadata": {"uid": known.uid()}, "status": status}));
    client.patch_status(&PODS, namespace, name, &patch).await.map(drop)
}

pub fn mirror(pod: &Object, node: &Object) -> Object {
    let mut mirror = pod.clone();
    if let Some(metadata) = mirror["metadata"].as_object_mut() {
        metadata.remove("uid");
    }
    mirror["metadata"]["annotations"][MIRROR] = pod["metadata"]["annotations"][HASH].clone();
    let mut owner = NODES.owner_reference(node, true);
    // A node may not hold up its own deletion.
    if let Some(owner) = owner.as_object_mut() {
        owner.remove("blockOwnerDeletion");
    }
    mirror["metadata"]["ownerReferences"] = json!([owner]);
    mirror
}

/// At once: there is nothing on the node to wait for.
pub async fn remove(client: &Client, mirror: &Object) -> Result<(), Error> {
    let options =
        DeleteOptions { grace_period_seconds: Some(0), uid: Some(mirror.uid().to_owned()), ..Default::default() };
    match client.delete(&PODS, mirror.namespace(), mirror.name(), &options).await {
        Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error),
        _ => Ok(()),
    }
}
