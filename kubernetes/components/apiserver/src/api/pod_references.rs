//! The Secrets and ConfigMaps that a pod references.

use api_types::{
    Str,
    core::{EnvFromSource, EnvVarSource, PodSpec, Volume, VolumeProjection},
};

fn env_from(spec: &PodSpec) -> impl Iterator<Item = &EnvFromSource> {
    spec.all_containers().flat_map(|container| &container.env_from)
}

fn env(spec: &PodSpec) -> impl Iterator<Item = &EnvVarSource> {
    spec.all_containers().flat_map(|container| &container.env).filter_map(|variable| variable.value_from.as_deref())
}

/// The sources of all projected volumes.
pub fn projections(spec: &PodSpec) -> impl Iterator<Item = &VolumeProjection> {
    spec.volumes.iter().filter_map(|volume| volume.projected.as_ref()).flat_map(|projected| &projected.sources)
}

fn secrets_of_volume(volume: &Volume) -> impl Iterator<Item = &Str> {
    let references = [
        volume.cephfs.as_ref().map(|source| &source.secret_ref),
        volume.cinder.as_ref().map(|source| &source.secret_ref),
        volume.flex_volume.as_ref().map(|source| &source.secret_ref),
        volume.rbd.as_ref().map(|source| &source.secret_ref),
        volume.scale_io.as_ref().map(|source| &source.secret_ref),
        volume.iscsi.as_ref().map(|source| &source.secret_ref),
        volume.storageos.as_ref().map(|source| &source.secret_ref),
        volume.csi.as_ref().map(|source| &source.node_publish_secret_ref),
    ];
    let names = references.into_iter().flatten().flatten().map(|reference| &reference.name);
    let names = names.chain(volume.secret.as_ref().map(|source| &source.secret_name));
    names.chain(volume.azure_file.as_ref().map(|source| &source.secret_name))
}

pub fn secrets(spec: &PodSpec) -> impl Iterator<Item = &str> {
    (spec.image_pull_secrets.iter().map(|secret| &secret.name))
        .chain(env_from(spec).filter_map(|source| Some(&source.secret_ref.as_ref()?.name)))
        .chain(env(spec).filter_map(|source| Some(&source.secret_key_ref.as_ref()?.name)))
        .chain(spec.volumes.iter().flat_map(secrets_of_volume))
        .chain(projections(spec).filter_map(|source| Some(&source.secret.as_ref()?.name)))
        .filter_map(Str::non_empty)
}

pub fn config_maps(spec: &PodSpec) -> impl Iterator<Item = &str> {
    (env_from(spec).filter_map(|source| Some(&source.config_map_ref.as_ref()?.name)))
        .chain(env(spec).filter_map(|source| Some(&source.config_map_key_ref.as_ref()?.name)))
        .chain(spec.volumes.iter().filter_map(|volume| Some(&volume.config_map.as_ref()?.name)))
        .chain(projections(spec).filter_map(|source| Some(&source.config_map.as_ref()?.name)))
        .filter_map(Str::non_empty)
}

/// The name of the PersistentVolumeClaim that a volume of the pod `pod_name` uses.
pub fn claim(pod_name: &str, volume: &Volume) -> Option<String> {
    match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(source), _) => source.claim_name.non_empty().map(str::to_owned),
        (None, Some(_)) => Some(format!("{pod_name}-{}", volume.name)),
        (None, None) => None,
    }
}
