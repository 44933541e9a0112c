//! The Secrets that PersistentVolumes reference, and the claims that those volumes are bound to.

use std::{collections::HashMap, sync::Arc};

use api_types::{
    Json, Str,
    core::{PersistentVolume, PersistentVolumeSpec},
};
use schema::{Object, ObjectExt};
use tracing::warn;

use crate::loopback::informer::Indexer;

/// Namespace and name.
type Named = (String, String);

/// The Secrets of bound PersistentVolumes. Only `claimRef` is trusted, because a claim can name any volume.
#[derive(Default)]
pub struct Volumes {
    /// The claim of each volume that references Secrets.
    claims: HashMap<String, Named>,
    /// The Secrets by claim and volume. Released volumes keep their `claimRef`, so a claim may have several.
    secrets: HashMap<Named, HashMap<String, Vec<Named>>>,
}

fn owned((namespace, name): (&str, &str)) -> Named {
    (namespace.to_owned(), name.to_owned())
}

impl Indexer for Volumes {
    const FIELDS: &[&str] = &["/metadata/name", "/spec"];

    fn insert(&mut self, volume: &Arc<Object>) {
        let name = volume.name();
        self.remove("", name);
        let spec = match PersistentVolume::from_json(volume) {
            Ok(volume) => volume.spec,
            Err(error) => return warn!(name, %error, "a volume cannot be decoded, so no node may read its Secrets"),
        };
        let Some(claim) = spec.claim_ref.as_ref().filter(|claim| !claim.name.is_empty()) else { return };
        let secrets: Vec<Named> = secrets_of_volume(&spec, &claim.namespace).map(owned).collect();
        if !secrets.is_empty() {
            let claim = owned((&claim.namespace, &claim.name));
            self.claims.insert(name.to_owned(), claim.clone());
            self.secrets.entry(claim).or_default().insert(name.to_owned(), secrets);
        }
    }

    fn remove(&mut self, _: &str, name: &str) {
        let Some(claim) = self.claims.remove(name) else { return };
        if self.secrets.get_mut(&claim).is_some_and(|volumes| volumes.remove(name).is_some() && volumes.is_empty()) {
            self.secrets.remove(&claim);
        }
    }
}

impl Volumes {
    /// Whether a volume that is bound to the claim references the Secret. Both are given by namespace and name.
    pub fn needs(&self, claim: (&str, &str), secret: (&str, &str)) -> bool {
        let volumes = self.secrets.get(&owned(claim)).into_iter().flat_map(HashMap::values);
        volumes.flatten().any(|(namespace, name)| (namespace.as_str(), name.as_str()) == secret)
    }
}

/// Namespace and name of the secrets that a node needs to mount a volume.
fn secrets_of_volume<'a>(
    spec: &'a PersistentVolumeSpec,
    claim_namespace: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let of_driver = spec
        .csi
        .iter()
        .flat_map(|csi| [&csi.node_publish_secret_ref, &csi.node_stage_secret_ref, &csi.node_expand_secret_ref]);
    let exact = of_driver.chain(spec.cinder.as_ref().map(|source| &source.secret_ref)).flatten();
    let storage_os = spec.storageos.as_ref().and_then(|source| source.secret_ref.as_ref());
    // The namespace of the others defaults to that of the claim.
    let defaulted = [
        spec.cephfs.as_ref().map(|source| &source.secret_ref),
        spec.flex_volume.as_ref().map(|source| &source.secret_ref),
        spec.rbd.as_ref().map(|source| &source.secret_ref),
        spec.scale_io.as_ref().map(|source| &source.secret_ref),
        spec.iscsi.as_ref().map(|source| &source.secret_ref),
    ];
    let defaulted = defaulted.into_iter().flatten().flatten().map(|secret| (Some(&secret.namespace), &secret.name));
    let azure = spec.azure_file.as_ref().map(|source| (source.secret_namespace.as_ref(), &source.secret_name));
    let defaulted = defaulted
        .chain(azure)
        .map(move |(namespace, name)| (namespace.and_then(Str::non_empty).unwrap_or(claim_namespace), name.as_str()));
    (exact.map(|secret| (secret.namespace.as_str(), secret.name.as_str())))
        .chain(storage_os.map(|secret| (secret.namespace.as_str(), secret.name.as_str())))
        .chain(defaulted)
        .filter(|(_, name)| !name.is_empty())
}
