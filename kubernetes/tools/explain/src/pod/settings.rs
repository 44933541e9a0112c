//! ConfigMaps and Secrets that exist, but do not give a container what its author meant.

use api_client::Resource;
use api_types::{
    ApiObject, Str, Time,
    core::{ConfigMap, Container, Pod, Secret, Volume},
};
use schema::{Object, ObjectExt as _};

use crate::{
    Finding, ObjectRef,
    reader::{Lookup, Reader},
    text,
};

/// The number of references that each check follows for one pod.
const READS_MAX: usize = 10;

/// A reference that the kubelet accepts even if it is a mistake.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Suspect {
    /// The name of a ConfigMap, and a subPath of its volume.
    MapFile(Str, Str),
    SecretFile(Str, Str),
    /// The name of a Secret, and the key of a variable, or `None` for all keys.
    Variable(Str, Option<Str>),
}

/// Details for a container that fails: likely causes that the program's own error does not name.
pub async fn hints(reader: &mut Reader<'_>, pod: &Pod) -> Vec<String> {
    let namespace = pod.namespace();
    let mut hints = Vec::<String>::new();
    for suspect in suspects(pod) {
        match suspect {
            Suspect::MapFile(name, path) => {
                let Lookup::Found(map) = reader.get::<ConfigMap>(namespace, &name).await else { continue };
                let keys: Vec<&Str> = map.data.keys().chain(map.binary_data.keys()).collect();
                hints.extend(no_such_key("ConfigMap", &name, &path, &keys));
            }
            Suspect::SecretFile(name, path) => {
                let Lookup::Found(secret) = reader.get::<Secret>(namespace, &name).await else { continue };
                let keys: Vec<&Str> = secret.data.keys().collect();
                hints.extend(no_such_key("Secret", &name, &path, &keys));
            }
            Suspect::Variable(name, wanted) => {
                let Lookup::Found(secret) = reader.get::<Secret>(namespace, &name).await else { continue };
                hints.extend(stray_newlines(&secret, wanted.as_deref()));
            }
        }
    }
    hints
}

fn suspects(pod: &Pod) -> Vec<Suspect> {
    let mut all: Vec<Suspect> = Vec::new();
    for container in pod.spec.all_containers() {
        for variable in &container.env {
            let key = variable.value_from.as_ref().and_then(|from| from.secret_key_ref.as_ref());
            all.extend(key.map(|it| Suspect::Variable(it.name.clone(), Some(it.key.clone()))));
        }
        for from in &container.env_from {
            all.extend(from.secret_ref.as_ref().map(|it| Suspect::Variable(it.name.clone(), None)));
        }
        for (path, volume) in sub_paths(pod, container) {
            // With items, the files have other names than the keys.
            let map = volume.config_map.as_ref().filter(|it| it.items.is_empty());
            all.extend(map.map(|it| Suspect::MapFile(it.name.clone(), path.clone())));
            let secret = volume.secret.as_ref().filter(|it| it.items.is_empty());
            all.extend(secret.map(|it| Suspect::SecretFile(it.secret_name.clone(), path.clone())));
        }
    }
    all.sort();
    all.dedup();
    all.truncate(READS_MAX);
    all
}

fn no_such_key(kind: &str, name: &str, path: &str, keys: &[&Str]) -> Option<String> {
    // These lead to the volume's own directories.
    let is_directory = path == "." || path.starts_with("..data");
    let path = path.trim_start_matches("./");
    if is_directory || keys.iter().any(|key| key.as_str() == path) {
        return None;
    }
    let keys = text::list(keys);
    Some(format!(
        "The subPath {path} is no key of the {kind} {name}, so an empty directory is mounted. Its keys: {keys}"
    ))
}

/// Values of several lines, such as certificates, are meant to end with a newline.
fn stray_newlines(secret: &Secret, wanted: Option<&str>) -> Option<String> {
    let is_stray = |value: &[u8]| value.strip_suffix(b"\n").is_some_and(|line| !line.contains(&b'\n'));
    let mut keys: Vec<&Str> = secret.data.keys().collect();
    keys.retain(|key| wanted.is_none_or(|wanted| key.as_str() == wanted));
    keys.retain(|key| secret.data.get(key.as_str()).is_some_and(|value| is_stray(&value[..])));
    if keys.is_empty() {
        return None;
    }
    let name = secret.name();
    let keys = text::list(keys);
    Some(format!(
        "In the Secret {name}, {keys} ends with a newline, as from `echo` without -n. The variable has it too."
    ))
}

/// Variables, and files that are mounted with a subPath, are copies from the container's start. The chains start below
/// the pod.
pub async fn stale(reader: &mut Reader<'_>, pod: &Pod) -> Vec<Finding> {
    let client = reader.client.clone().metadata_only();
    let mut findings = Vec::new();
    for (kind, name, started) in copied(pod) {
        let resource = if kind == "Secret" { Resource::of::<Secret>() } else { Resource::of::<ConfigMap>() };
        // The typed objects lack managedFields.
        let map = match client.get(&resource, pod.namespace(), &name).await {
            Ok(map) => map,
            Err(error) if error.is_not_found() => continue,
            Err(_) => {
                reader.not_tried(format!("whether its {kind}s have changed (they cannot be read)"));
                continue;
            }
        };
        let Some(changed) = last_written(&map).filter(|changed| *changed > started) else { continue };
        let cause = format!(
            "The {kind} {name} has changed since a container started, whose variables and subPath files keep their \
             old values."
        );
        let changed = text::age(Some(changed));
        let started = text::age(Some(started));
        let times = format!("It was written {changed} ago, and the container started {started} ago.");
        let next = "If the change concerns these values, replace the pods, as `kubectl rollout restart` does.";
        let this = ObjectRef::new(kind, pod.namespace(), &name);
        findings.push(Finding::new("StaleConfig", cause, next).with([times]).at(this));
    }
    findings
}

/// The kind and name of each object of which a running container has a copy, with the earliest start of one.
fn copied(pod: &Pod) -> Vec<(&'static str, Str, Time)> {
    let mut all: Vec<(&'static str, Str, Time)> = Vec::new();
    for container in &pod.spec.containers {
        let status = pod.status.container_statuses.iter().find(|it| it.name == container.name);
        let Some(started) = status.and_then(|it| it.state.running.as_ref()?.started_at) else { continue };
        for variable in &container.env {
            let key = variable.value_from.as_ref().and_then(|from| from.config_map_key_ref.as_ref());
            all.extend(key.map(|it| ("ConfigMap", it.name.clone(), started)));
            let key = variable.value_from.as_ref().and_then(|from| from.secret_key_ref.as_ref());
            all.extend(key.map(|it| ("Secret", it.name.clone(), started)));
        }
        for from in &container.env_from {
            all.extend(from.config_map_ref.as_ref().map(|it| ("ConfigMap", it.name.clone(), started)));
            all.extend(from.secret_ref.as_ref().map(|it| ("Secret", it.name.clone(), started)));
        }
        for (_, volume) in sub_paths(pod, container) {
            all.extend(volume.config_map.as_ref().map(|it| ("ConfigMap", it.name.clone(), started)));
            all.extend(volume.secret.as_ref().map(|it| ("Secret", it.secret_name.clone(), started)));
        }
    }
    all.sort();
    all.dedup_by_key(|entry| (entry.0, entry.1.clone()));
    all.truncate(READS_MAX);
    all
}

/// The subPaths that a container mounts, each with its volume.
fn sub_paths<'a>(pod: &'a Pod, container: &'a Container) -> Vec<(&'a Str, &'a Volume)> {
    let mounts = container.volume_mounts.iter().filter(|mount| !mount.sub_path.is_empty());
    mounts
        .filter_map(|mount| Some((&mount.sub_path, pod.spec.volumes.iter().find(|it| it.name == mount.name)?)))
        .collect()
}

/// The last change by a manager of the data. It may have been to another of that manager's fields, such as a label.
fn last_written(map: &Object) -> Option<Time> {
    let entries = map.items("/metadata/managedFields").iter();
    let of_data = entries
        .filter(|it| ["f:data", "f:binaryData", "f:stringData"].iter().any(|field| it["fieldsV1"][field].is_object()));
    of_data.filter_map(|it| schema::time::parse(it.text("/time"))).map(Time::from).max()
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    fn pod() -> Pod {
        let container = json!({
            "name": "main",
            "env": [
                {"name": "A", "valueFrom": {"configMapKeyRef": {"name": "key", "key": "a"}}},
                {"name": "B", "valueFrom": {"secretKeyRef": {"name": "login", "key": "password"}}},
            ],
            "envFrom": [{"configMapRef": {"name": "key"}}, {"configMapRef": {"name": "all"}}],
            "volumeMounts": [{"name": "file", "subPath": "app.yaml"}, {"name": "directory"}],
        });
        let volumes = ["file", "directory"].map(|name| json!({"name": name, "configMap": {"name": name}}));
        let status = json!({"name": "main", "state": {"running": {"startedAt": "2030-01-01T00:00:00Z"}}});
        let spec = json!({"containers": [container], "volumes": volumes});
        Pod::from_json(&json!({"spec": spec, "status": {"containerStatuses": [status]}})).unwrap()
    }

    #[test]
    fn a_sub_path_must_be_a_key() {
        let file = Suspect::MapFile("file".into(), "app.yaml".into());
        assert_eq!(suspects(&pod()), [file, Suspect::Variable("login".into(), Some("password".into()))]);
        let key = Str::from("app.yml");
        let hint = |path: &str| no_such_key("ConfigMap", "file", path, &[&key]);
        assert!(hint("app.yaml").unwrap().ends_with("Its keys: app.yml"));
        assert!(hint("app.yml").is_none() && hint(".").is_none());
    }

    #[test]
    fn only_a_single_line_has_a_stray_newline() {
        // "abc\n", "abc" and "a\nb\n".
        let data = json!({"echoed": "YWJjCg==", "plain": "YWJj", "lines": "YQpiCg=="});
        let secret = Secret::from_json(&json!({"metadata": {"name": "login"}, "data": data})).unwrap();
        let hint = stray_newlines(&secret, None).unwrap();
        assert!(hint.contains("login, echoed ends") && !hint.contains("abc"), "{hint}");
        assert_eq!(stray_newlines(&secret, Some("plain")), None);
    }

    #[test]
    fn a_mounted_directory_is_no_copy() {
        let names: Vec<String> = copied(&pod()).iter().map(|entry| entry.1.to_string()).collect();
        assert_eq!(names, ["all", "file", "key", "login"]);
    }

    #[test]
    fn only_managers_of_the_data_count() {
        let data = json!({"time": "2030-01-01T00:00:00Z", "fieldsV1": {"f:data": {"f:a": {}}}});
        let labels = json!({"time": "2031-01-01T00:00:00Z", "fieldsV1": {"f:metadata": {}}});
        let written = last_written(&json!({"metadata": {"managedFields": [data, labels]}}));
        assert_eq!(written.unwrap().datetime().year(), 2030);
        assert!(last_written(&json!({})).is_none());
    }
}
