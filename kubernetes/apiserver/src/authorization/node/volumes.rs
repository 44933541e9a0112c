//! The Secrets that PersistentVolumes reference, and the claims that those volumes are bound to.

use std::{collections::HashMap, sync::Arc};

use schema::{Object, ObjectExt};

use crate::loopback::informer::Indexer;

/// Namespace and name.
type Named = (String, String);

struct Volume {
    claim: Named,
    secrets: Vec<Named>,
}

/// The bound PersistentVolumes that reference Secrets, by name.
#[derive(Default)]
pub struct Volumes(HashMap<String, Volume>);

impl Indexer for Volumes {
    const FIELDS: &[&str] = &["/metadata/name", "/spec"];

    fn insert(&mut self, volume: &Arc<Object>) {
        let owned = |(namespace, name): (&str, &str)| (namespace.to_owned(), name.to_owned());
        let claim = owned((volume.text("/spec/claimRef/namespace"), volume.text("/spec/claimRef/name")));
        let secrets: Vec<Named> = secrets_of_volume(volume).map(owned).collect();
        self.0.remove(volume.name());
        if !secrets.is_empty() && !claim.1.is_empty() {
            self.0.insert(volume.name().to_owned(), Volume { claim, secrets });
        }
    }

    fn remove(&mut self, _: &str, name: &str) {
        self.0.remove(name);
    }
}

impl Volumes {
    /// The claims whose volumes reference a Secret. Only `claimRef` is trusted, because a claim can name any volume.
    pub fn claims_needing(&self, namespace: &str, name: &str) -> impl Iterator<Item = &Named> {
        let is_needed = move |volume: &&Volume| volume.secrets.iter().any(|it| it.0 == namespace && it.1 == name);
        self.0.values().filter(is_needed).map(|volume| &volume.claim)
    }
}

/// Namespace and name of the secrets that a node needs to mount a volume.
fn secrets_of_volume(volume: &Object) -> impl Iterator<Item = (&str, &str)> {
    let spec = &volume["spec"];
    let claim = spec.text("/claimRef/namespace");
    let of_drivers = ["nodePublishSecretRef", "nodeStageSecretRef", "nodeExpandSecretRef"];
    let of_drivers = of_drivers.into_iter().map(move |field| &spec["csi"][field]);
    let kinds = ["cephfs", "cinder", "flexVolume", "rbd", "scaleIO", "iscsi", "storageos"];
    let all = of_drivers.chain(kinds.into_iter().map(move |kind| &spec[kind]["secretRef"]));
    let azure = match spec.text("/azureFile/secretNamespace") {
        "" => claim,
        namespace => namespace,
    };
    let named = all.map(move |reference| match reference.text("/namespace") {
        "" => (claim, reference.text("/name")),
        namespace => (namespace, reference.text("/name")),
    });
    named.chain([(azure, spec.text("/azureFile/secretName"))]).filter(|(_, name)| !name.is_empty())
}
