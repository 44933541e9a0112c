//! Mirror pods, which show static pods in the API. Deleting one does not affect the static pod.

use std::sync::Arc;

use api_client::{Client, Error};
use api_types::{
    ApiObject, Str,
    core::{Node, Pod},
    meta::OwnerReference,
};
use tokio::sync::watch;

use crate::spec::{CONFIG_HASH, CONFIG_MIRROR};

/// Returns the mirror pod of a static pod, after creating or replacing it if necessary. Returns `None` if the kubelet
/// stops before the node is registered.
pub async fn ensure(
    client: &Client,
    node: &mut watch::Receiver<Option<Arc<Node>>>,
    pod: &Pod,
) -> Result<Option<Pod>, Error> {
    let hash = pod.annotation(CONFIG_HASH).unwrap_or_default();
    loop {
        match client.api::<Pod>().get(pod.namespace(), pod.name()).await {
            Ok(mirror) if mirror.annotation(CONFIG_MIRROR) == Some(hash) && !mirror.is_deleted() => {
                return Ok(Some(mirror));
            }
            Ok(outdated) => super::force_delete(client, &outdated).await?,
            // The node authorizer forbids reading a pod that does not exist.
            Err(error) if error.is_not_found() || error.code() == Some(403) => {
                let owner = node.wait_for(Option::is_some).await.ok().and_then(|node| node.clone());
                let Some(owner) = owner else { return Ok(None) };
                return client.api().create(&build(pod, &owner)).await.map(Some);
            }
            Err(error) => return Err(error),
        }
    }
}

pub fn build(pod: &Pod, node: &Node) -> Pod {
    let mut mirror = pod.clone();
    mirror.metadata.uid = Str::default();
    mirror.metadata.annotations.insert(CONFIG_MIRROR, pod.annotation(CONFIG_HASH).unwrap_or_default());
    // NodeRestriction does not allow `blockOwnerDeletion` here.
    mirror.metadata.owner_references = [OwnerReference { controller: Some(true), ..node.owner_reference() }].into();
    mirror
}
