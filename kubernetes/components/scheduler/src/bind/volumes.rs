//! Writes a pod's volume bindings, and waits until its claims are bound (upstream's `BindPodVolumes`).

use std::{sync::Arc, time::Duration};

use api_client::{Client, Informer, Patch};
use api_types::{
    ApiObject, Str,
    core::{Node, PersistentVolume, PersistentVolumeClaim},
};
use tokio::sync::Notify;

use crate::cache::{SELECTED_NODE, VolumeBindings, VolumeInfo, is_bound};

/// How often a conflicting write of a claim is retried.
const CONFLICTS_MAX: usize = 5;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Api(#[from] api_client::Error),
    #[error("binding volumes: persistentvolumeclaim {0:?} was deleted")]
    ClaimDeleted(Str),
    #[error("binding volumes: provisioning failed for PVC {0:?}")]
    ProvisioningFailed(Str),
    #[error("binding volumes: persistentvolumeclaim {claim:?} is already being provisioned on node {node:?}")]
    OtherNodeSelected { claim: Str, node: Str },
    #[error("binding volumes: the node affinity of persistentvolume {volume:?} does not match node {node:?}")]
    NodeAffinity { volume: Str, node: Str },
    #[error("binding volumes: context deadline exceeded")]
    Timeout,
}

pub struct VolumeBinder {
    pub client: Client,
    pub claims: Informer<PersistentVolumeClaim>,
    /// Notified after one of the claims has changed in `claims`.
    pub changed: Arc<Notify>,
    pub node: Arc<Node>,
    pub timeout: Duration,
}

impl VolumeBinder {
    /// Returns when each claim of the bindings is bound to a volume that the node can reach.
    pub async fn bind(&self, bindings: &VolumeBindings) -> Result<(), Error> {
        let bind = async {
            for volume in &bindings.static_bindings {
                self.reserve(volume).await?;
            }
            for claim in &bindings.dynamic_provisions {
                self.select_node(claim).await?;
            }
            for volume in self.wait_until_bound(bindings).await? {
                self.check_node_affinity(volume).await?;
            }
            Ok(())
        };
        tokio::time::timeout(self.timeout, bind).await.unwrap_or(Err(Error::Timeout))
    }

    async fn reserve(&self, volume: &PersistentVolume) -> Result<(), Error> {
        let claim_uid = |volume: &PersistentVolume| volume.spec.claim_ref.as_ref().map(|claim| claim.uid.clone());
        match self.client.api().update(volume).await {
            // Another pod with the same claim may have written the same binding first.
            Err(error) if error.is_conflict() => {
                let live = self.client.api::<PersistentVolume>().get("", volume.name()).await?;
                if claim_uid(&live) == claim_uid(volume) { Ok(()) } else { Err(error.into()) }
            }
            result => Ok(result.map(drop)?),
        }
    }

    /// Never replaces a node that is already selected: the volume may exist there.
    async fn select_node(&self, claim: &PersistentVolumeClaim) -> Result<(), Error> {
        let claims = || self.client.api::<PersistentVolumeClaim>();
        let namespace = claim.namespace();
        let name = claim.name();
        let mut conflicts = 0;
        let current = loop {
            let live = claims().get(namespace, name).await?;
            match live.annotation(SELECTED_NODE) {
                _ if live.uid() != claim.uid() => return Err(Error::ClaimDeleted(name.into())),
                _ if is_bound(&live) => break live,
                Some(node) if node == self.node.name() => break live,
                Some(node) => return Err(Error::OtherNodeSelected { claim: name.into(), node: node.into() }),
                None => {}
            }
            let mut selected = live.clone();
            selected.metadata.annotations.insert(SELECTED_NODE, self.node.name());
            let patch = Patch::merge_diff(&live, &selected).with_resource_version(live.resource_version());
            match claims().patch(namespace, name, &patch).await {
                Err(error) if error.is_conflict() && conflicts < CONFLICTS_MAX => conflicts += 1,
                result => break result?,
            }
        };
        self.claims.reached(current.resource_version()).await;
        Ok(())
    }

    /// Returns the names of the claims' volumes.
    async fn wait_until_bound(&self, bindings: &VolumeBindings) -> Result<Vec<Str>, Error> {
        let mut references = Vec::new();
        for volume in &bindings.static_bindings {
            references.extend(volume.spec.claim_ref.as_deref().map(|claim| (claim.clone(), false)));
        }
        references.extend(bindings.dynamic_provisions.iter().map(|claim| (claim.object_reference(), true)));
        loop {
            let mut volumes = Vec::new();
            for (reference, is_provisioned) in &references {
                let claim = self.claims.get(&reference.namespace, &reference.name);
                let claim = claim.filter(|claim| reference.uid == claim.uid() && !claim.is_deleted());
                let claim = claim.ok_or_else(|| Error::ClaimDeleted(reference.name.clone()))?;
                if is_bound(&claim) {
                    volumes.push(claim.spec.volume_name.clone());
                } else if *is_provisioned && claim.annotation(SELECTED_NODE) != Some(self.node.name()) {
                    // A provisioner that cannot create the volume for the node removes the annotation.
                    return Err(Error::ProvisioningFailed(reference.name.clone()));
                }
            }
            if volumes.len() == references.len() {
                return Ok(volumes);
            }
            self.changed.notified().await;
        }
    }

    /// The claim may have been bound to another volume than the one that was chosen for it.
    async fn check_node_affinity(&self, volume: Str) -> Result<(), Error> {
        let live = self.client.api::<PersistentVolume>().get("", &volume).await?;
        if VolumeInfo::new(live.into()).is_accessible_from(&self.node) {
            return Ok(());
        }
        Err(Error::NodeAffinity { volume, node: self.node.metadata.name.clone() })
    }
}
