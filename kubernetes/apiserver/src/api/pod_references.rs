//! The Secrets and ConfigMaps that a pod references.

use schema::{Object, ObjectExt};
use serde_json::Value;

/// All init, regular and ephemeral containers.
pub fn containers(pod: &Object) -> impl Iterator<Item = &Value> {
    let lists = ["/spec/initContainers", "/spec/containers", "/spec/ephemeralContainers"];
    lists.into_iter().flat_map(|list| pod.items(list))
}

/// The JSON pointers to Secret names in a volume.
const SECRETS: [&str; 10] = [
    "/secret/secretName",
    "/azureFile/secretName",
    "/cephfs/secretRef/name",
    "/cinder/secretRef/name",
    "/flexVolume/secretRef/name",
    "/rbd/secretRef/name",
    "/scaleIO/secretRef/name",
    "/iscsi/secretRef/name",
    "/storageos/secretRef/name",
    "/csi/nodePublishSecretRef/name",
];

fn of_containers<'a>(pod: &'a Object, from: &'static str, key: &'static str) -> impl Iterator<Item = &'a str> {
    containers(pod).flat_map(move |container| {
        let all = container.items("/envFrom").iter().map(move |source| source.text(from));
        all.chain(container.items("/env").iter().map(move |variable| variable.text(key)))
    })
}

fn projected<'a>(pod: &'a Object, name: &'static str) -> impl Iterator<Item = &'a str> {
    let volumes = pod.items("/spec/volumes").iter();
    volumes.flat_map(|volume| volume.items("/projected/sources")).map(move |source| source.text(name))
}

pub fn secrets(pod: &Object) -> impl Iterator<Item = &str> {
    let pull = pod.items("/spec/imagePullSecrets").iter().map(|secret| secret.text("/name"));
    let volumes = pod.items("/spec/volumes").iter();
    let volumes = volumes.flat_map(|volume| SECRETS.into_iter().map(|place| volume.text(place)));
    let all = pull.chain(of_containers(pod, "/secretRef/name", "/valueFrom/secretKeyRef/name"));
    all.chain(volumes).chain(projected(pod, "/secret/name")).filter(|name| !name.is_empty())
}

pub fn config_maps(pod: &Object) -> impl Iterator<Item = &str> {
    let volumes = pod.items("/spec/volumes").iter().map(|volume| volume.text("/configMap/name"));
    let all = of_containers(pod, "/configMapRef/name", "/valueFrom/configMapKeyRef/name");
    all.chain(volumes).chain(projected(pod, "/configMap/name")).filter(|name| !name.is_empty())
}
