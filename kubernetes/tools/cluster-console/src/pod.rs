//! The tables of a pod's summary: its containers and its volumes.

use schema::{Object, ObjectExt as _};
use serde_json::{Value, json};

/// Each kind of container: its list in the spec, that in the status, and what follows its name.
const CONTAINERS: [[&str; 3]; 3] = [
    ["/spec/initContainers", "/status/initContainerStatuses", " (init)"],
    ["/spec/containers", "/status/containerStatuses", ""],
    ["/spec/ephemeralContainers", "/status/ephemeralContainerStatuses", " (ephemeral)"],
];
/// The fields in which the types of volumes name their source.
const SOURCE_NAMES: [&str; 6] = ["claimName", "secretName", "name", "path", "driver", "reference"];

pub fn summary(pod: &Object) -> Value {
    let mut containers = Vec::new();
    for [spec, statuses, suffix] in CONTAINERS {
        for container in pod.items(spec) {
            let name = container.text("/name");
            let status = pod.items(statuses).iter().find(|status| status.text("/name") == name);
            let ports = container.items("/ports").iter();
            let ports = ports.map(|port| format!("{}/{}", port["containerPort"], port.text("/protocol")));
            containers.push([
                format!("{name}{suffix}"),
                container.text("/image").to_owned(),
                status.map(state).unwrap_or_default(),
                status.and_then(|status| status.int("/restartCount")).unwrap_or(0).to_string(),
                Vec::from_iter(ports).join(", "),
            ]);
        }
    }
    let volumes = pod.items("/spec/volumes").iter().map(|volume| {
        let name = volume.text("/name");
        [name.to_owned(), source(volume), mount_paths(pod, name).join(", ")]
    });
    json!({"containers": containers, "volumes": Vec::from_iter(volumes)})
}

fn state(status: &Object) -> String {
    match status.map("/state").and_then(|states| states.iter().next()) {
        Some((state, _)) if state == "running" && !status.flag("/ready") => "running, not ready".to_owned(),
        Some((state, details)) if details["reason"].is_string() => format!("{state}: {}", details.text("/reason")),
        Some((state, _)) => state.clone(),
        None => String::new(),
    }
}

fn source(volume: &Object) -> String {
    let mut fields = volume.as_object().into_iter().flatten();
    let Some((type_, source)) = fields.find(|(field, _)| *field != "name") else { return String::new() };
    match SOURCE_NAMES.into_iter().find_map(|field| source[field].as_str()) {
        Some(name) => format!("{type_} {name}"),
        None => type_.clone(),
    }
}

fn mount_paths<'a>(pod: &'a Object, volume: &str) -> Vec<&'a str> {
    let containers = CONTAINERS.into_iter().flat_map(|[spec, ..]| pod.items(spec));
    let mounts = containers.flat_map(|container| container.items("/volumeMounts"));
    let mut paths = Vec::from_iter(mounts.filter(|it| it.text("/name") == volume).map(|it| it.text("/mountPath")));
    paths.sort_unstable();
    paths.dedup();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_has_a_row_for_each_container_and_volume() {
        let mounts = json!([{"name": "data", "mountPath": "/data"}]);
        let ports = json!([{"containerPort": 80, "protocol": "TCP"}]);
        let pod = json!({
            "spec": {
                "initContainers": [{"name": "setup", "image": "busybox", "volumeMounts": mounts}],
                "containers": [{"name": "web", "image": "nginx:1", "ports": ports, "volumeMounts": mounts}],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "pages"}}, {"name": "tmp", "emptyDir": {}}],
            },
            "status": {"containerStatuses": [{"name": "web", "restartCount": 2, "state": {"waiting": {"reason": "ErrImagePull"}}}]},
        });
        let containers =
            [["setup (init)", "busybox", "", "0", ""], ["web", "nginx:1", "waiting: ErrImagePull", "2", "80/TCP"]];
        let volumes = [["data", "persistentVolumeClaim pages", "/data"], ["tmp", "emptyDir", ""]];
        assert_eq!(summary(&pod), json!({"containers": containers, "volumes": volumes}));
    }
}
