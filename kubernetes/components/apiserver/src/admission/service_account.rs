//! The ServiceAccount plugin: defaults a pod's ServiceAccount, and adds its token volume and image pull secrets.

use std::collections::HashSet;
use std::sync::Arc;

use api_types::core::Pod;
use rand::seq::IndexedRandom;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::cluster::Cluster;
use crate::api::{Attributes, Status, pod_references};

const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
const TOKEN_VOLUME_PREFIX: &str = "kube-api-access-";
const TOKEN_MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

async fn account(cluster: &Cluster, attributes: &Attributes, name: &str) -> Result<Arc<Object>, Status> {
    let namespace = &attributes.namespace;
    let found = cluster.service_account(namespace, name).await;
    found.and_then(|account| account.ok_or_else(|| Status::not_found("", "serviceaccount", name))).map_err(|status| {
        attributes.forbidden(&format!("error looking up service account {namespace}/{name}: {}", status.message))
    })
}

pub async fn mutate(cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
    if !attributes.is_pod() || !attributes.is_create() {
        return Ok(());
    }
    if attributes.object.annotation(MIRROR_ANNOTATION).is_some() {
        return validate(cluster, attributes).await;
    }
    let name = match attributes.object.text("/spec/serviceAccountName") {
        "" => "default".to_owned(),
        name => name.to_owned(),
    };
    let account = account(cluster, attributes, &name).await?;
    let spec = &mut attributes.object["spec"];
    spec["serviceAccountName"] = name.as_str().into();
    // The deprecated alias is kept in sync for old clients.
    spec["serviceAccount"] = name.into();
    let places = [&spec["automountServiceAccountToken"], &account["automountServiceAccountToken"]];
    if places.into_iter().find_map(Value::as_bool).unwrap_or(true) {
        mount_token(&mut attributes.object);
    }
    if attributes.object.items("/spec/imagePullSecrets").is_empty() {
        let secrets = account.items("/imagePullSecrets").iter().map(|secret| json!({"name": secret["name"]}));
        let secrets: Vec<Value> = secrets.collect();
        if !secrets.is_empty() {
            attributes.object["spec"]["imagePullSecrets"] = secrets.into();
        }
    }
    enforce_mountable_secrets(&account, attributes)
}

pub async fn validate(cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    let is_ephemeral = attributes.is_update() && attributes.subresource == "ephemeralcontainers";
    let is_new = attributes.is_create() && attributes.subresource.is_empty();
    if !attributes.group.is_empty() || attributes.resource != "pods" || !is_ephemeral && !is_new {
        return Ok(());
    }
    let pod = &attributes.object;
    if is_new && pod.annotation(MIRROR_ANNOTATION).is_some() {
        return check_mirror_pod(attributes);
    }
    let name = pod.text("/spec/serviceAccountName");
    if name.is_empty() {
        let why = format!("no service account specified for pod {}/{}", attributes.namespace, pod.name());
        return Err(attributes.forbidden(&why));
    }
    enforce_mountable_secrets(&*account(cluster, attributes, name).await?, attributes)
}

/// A mirror pod may not reference ServiceAccounts, their tokens or Secrets.
fn check_mirror_pod(attributes: &Attributes) -> Result<(), Status> {
    let Pod { spec, .. } = attributes.decode(&attributes.object, &["/spec"])?;
    if !spec.service_account_name.is_empty() {
        return Err(attributes.forbidden("a mirror pod may not reference service accounts"));
    }
    if pod_references::secrets(&spec).next().is_some() {
        return Err(attributes.forbidden("a mirror pod may not reference secrets"));
    }
    if pod_references::projections(&spec).any(|source| source.service_account_token.is_some()) {
        return Err(attributes.forbidden("a mirror pod may not use ServiceAccountToken volume projections"));
    }
    Ok(())
}

/// With `kubernetes.io/enforce-mountable-secrets`, a pod may use only the Secrets that its ServiceAccount lists.
fn enforce_mountable_secrets(account: &Object, attributes: &Attributes) -> Result<(), Status> {
    let is_strict = account.annotation("kubernetes.io/enforce-mountable-secrets");
    if is_strict.and_then(go_strconv::parse_bool) != Some(true) {
        return Ok(());
    }
    let pod = &attributes.object;
    let owner = account.name();
    let names = |list: &str| account.items(list).iter().map(|secret| secret.text("/name")).collect::<HashSet<&str>>();
    let secrets = names("/secrets");
    let known_pull_secrets = names("/imagePullSecrets");
    let forbid = |what: String, object: &str| {
        Err(attributes.forbidden(&format!(
            "{what} is not allowed because service account {owner} does not reference that {object}"
        )))
    };
    let is_ephemeral = attributes.subresource == "ephemeralcontainers";
    let volumes = if is_ephemeral { &[] } else { pod.items("/spec/volumes") };
    for volume in volumes {
        let name = volume.text("/secret/secretName");
        if !name.is_empty() && !secrets.contains(name) {
            return forbid(format!("volume with secret.secretName=\"{name}\""), "secret");
        }
    }
    let lists: &[(&str, &str)] = match is_ephemeral {
        true => &[("ephemeral container", "/spec/ephemeralContainers")],
        false => &[("init container", "/spec/initContainers"), ("container", "/spec/containers")],
    };
    for (kind, list) in lists {
        for container in pod.items(list) {
            let title = format!("{kind} {}", container.text("/name"));
            for variable in container.items("/env") {
                let name = variable.text("/valueFrom/secretKeyRef/name");
                if !name.is_empty() && !secrets.contains(name) {
                    let variable = variable.text("/name");
                    let what = format!("{title} with envVar {variable} referencing secret.secretName=\"{name}\"");
                    return forbid(what, "secret");
                }
            }
            for source in container.items("/envFrom") {
                let name = source.text("/secretRef/name");
                if !name.is_empty() && !secrets.contains(name) {
                    return forbid(format!("{title} with envFrom referencing secret.secretName=\"{name}\""), "secret");
                }
            }
        }
    }
    let pull_secrets = if is_ephemeral { &[] } else { pod.items("/spec/imagePullSecrets") };
    for (at, secret) in pull_secrets.iter().enumerate() {
        let name = secret.text("/name");
        if !known_pull_secrets.contains(name) {
            return forbid(format!("imagePullSecrets[{at}].name=\"{name}\""), "imagePullSecret");
        }
    }
    Ok(())
}

/// A random name suffix. The alphabet has no vowels, so that it cannot form words.
fn suffix() -> String {
    let mut random = rand::rng();
    let letters = b"bcdfghjklmnpqrstvwxz2456789";
    (0..5).map(|_| char::from(*letters.choose(&mut random).expect("there are letters"))).collect()
}

/// Mounts a projected volume with the token, the CA bundle and the namespace, unless a container uses that path.
fn mount_token(pod: &mut Object) {
    let volumes = pod.items("/spec/volumes").iter();
    let existing = volumes.map(|volume| volume.text("/name")).find(|name| name.starts_with(TOKEN_VOLUME_PREFIX));
    let has_volume = existing.is_some();
    let name = existing.map_or_else(|| format!("{TOKEN_VOLUME_PREFIX}{}", suffix()), str::to_owned);
    let mut is_needed = false;
    for list in ["initContainers", "containers"] {
        for container in pod["spec"].get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            if container.items("/volumeMounts").iter().any(|mount| mount["mountPath"] == TOKEN_MOUNT_PATH) {
                continue;
            }
            is_needed = true;
            let mount = json!({"name": name, "readOnly": true, "mountPath": TOKEN_MOUNT_PATH});
            match container.get_mut("volumeMounts").and_then(Value::as_array_mut) {
                Some(mounts) => mounts.push(mount),
                None => container["volumeMounts"] = json!([mount]),
            }
        }
    }
    if has_volume || !is_needed {
        return;
    }
    let volume = json!({"name": name, "projected": {"defaultMode": 420, "sources": [
        {"serviceAccountToken": {"expirationSeconds": 3607, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [
            {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}},
        ]}},
    ]}});
    match pod["spec"].get_mut("volumes").and_then(Value::as_array_mut) {
        Some(volumes) => volumes.push(volume),
        None => pod["spec"]["volumes"] = json!([volume]),
    }
}
