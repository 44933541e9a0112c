//! Volumes for a pod that has its node: written, then awaited.

use std::{sync::Arc, time::Duration};

use api_client::{
    Cache, Client, Patch,
    resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES},
};
use schema::{Object, ObjectExt};
use serde_json::json;

use crate::pod_volumes::{Bindings, SELECTED_NODE, is_bound, node_affinity};

/// How often a claim is read again when others write it at the same time.
const CONFLICTS_MAX: usize = 5;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Api(#[from] api_client::Error),
    #[error("binding volumes: persistentvolumeclaim {0:?} was deleted")]
    ClaimGone(String),
    #[error("binding volumes: provisioning failed for PVC {0:?}")]
    Provisioning(String),
    #[error("binding volumes: persistentvolumeclaim {claim:?} is already being provisioned on node {node:?}")]
    OtherNode { claim: String, node: String },
    #[error("binding volumes: the node affinity of persistentvolume {volume:?} does not match node {node:?}")]
    Affinity { volume: String, node: String },
    #[error("binding volumes: context deadline exceeded")]
    Timeout,
}

pub struct Binder {
    pub client: Client,
    pub claims: Arc<Cache>,
    pub node: Arc<Object>,
    pub timeout: Duration,
}

impl Binder {
    /// Returns when each claim that had no volume is bound to one that the node can reach.
    pub async fn bind(&self, bindings: &Bindings) -> Result<(), Error> {
        let bind = async {
            for volume in &bindings.volumes {
                self.reserve(volume).await?;
            }
            for claim in &bindings.claims {
                self.select_node(claim).await?;
            }
            for volume in self.bound_volumes(bindings).await? {
                self.check_affinity(volume).await?;
            }
            Ok(())
        };
        tokio::time::timeout(self.timeout, bind).await.unwrap_or(Err(Error::Timeout))
    }

    async fn reserve(&self, volume: &Object) -> Result<(), Error> {
        match self.client.update(&PERSISTENT_VOLUMES, volume).await {
            // Another pod with the same claim may have been faster.
            Err(error) if error.is_conflict() => {
                let live = self.client.get(&PERSISTENT_VOLUMES, "", volume.name()).await?;
                let is_same = live["spec"]["claimRef"]["uid"] == volume["spec"]["claimRef"]["uid"];
                if is_same { Ok(()) } else { Err(error.into()) }
            }
            written => Ok(written.map(drop)?),
        }
    }

    /// Never replaces a node that is already selected: the volume may exist there.
    async fn select_node(&self, claim: &Object) -> Result<(), Error> {
        let (namespace, name) = (claim.namespace(), claim.name());
        let mut conflicts = 0;
        let current = loop {
            let live = self.client.get(&PERSISTENT_VOLUME_CLAIMS, namespace, name).await?;
            match live.annotation(SELECTED_NODE) {
                _ if live.uid() != claim.uid() => return Err(Error::ClaimGone(name.into())),
                _ if is_bound(&live) => break live,
                Some(node) if node == self.node.name() => break live,
                Some(node) => return Err(Error::OtherNode { claim: name.into(), node: node.into() }),
                None => {}
            }
            let annotations = json!({SELECTED_NODE: self.node.name()});
            let patch = json!({"metadata": {"resourceVersion": live.resource_version(), "annotations": annotations}});
            match self.client.patch(&PERSISTENT_VOLUME_CLAIMS, namespace, name, &Patch::Merge(patch)).await {
                Err(error) if error.is_conflict() && conflicts < CONFLICTS_MAX => conflicts += 1,
                written => break written?,
            }
        };
        self.claims.reached(current.resource_version()).await;
        Ok(())
    }

    /// Waits for the claims to be bound, and names their volumes.
    async fn bound_volumes(&self, bindings: &Bindings) -> Result<Vec<String>, Error> {
        let references = bindings.volumes.iter().map(|volume| (&volume["spec"]["claimRef"], false));
        let references: Vec<_> =
            references.chain(bindings.claims.iter().map(|claim| (&claim["metadata"], true))).collect();
        loop {
            let seen = self.claims.revision();
            let mut volumes = Vec::new();
            for (reference, is_provisioned) in &references {
                let name = reference.text("/name");
                let claim = self.claims.get(reference.text("/namespace"), name);
                let claim = claim.filter(|claim| reference["uid"] == claim.uid() && !claim.is_deleted());
                let claim = claim.ok_or_else(|| Error::ClaimGone(name.into()))?;
                if is_bound(&claim) {
                    volumes.push(claim.text("/spec/volumeName").to_owned());
                } else if *is_provisioned && claim.annotation(SELECTED_NODE) != Some(self.node.name()) {
                    // A provisioner that cannot make the volume there removes the annotation.
                    return Err(Error::Provisioning(name.into()));
                }
            }
            if volumes.len() == references.len() {
                return Ok(volumes);
            }
            self.claims.reached(&(seen + 1).to_string()).await;
        }
    }

    /// The claim may have got another volume than the one that was meant for it.
    async fn check_affinity(&self, volume: String) -> Result<(), Error> {
        let live = self.client.get(&PERSISTENT_VOLUMES, "", &volume).await?;
        if node_affinity(&live).matches(&self.node) {
            return Ok(());
        }
        Err(Error::Affinity { volume, node: self.node.name().into() })
    }
}
