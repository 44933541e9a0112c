//! Storage classes that were written for k3s or kind. They name Rancher's local-path provisioner, for which the
//! [built-in one](super::local_path) stands in unless that is installed.
//!
//! The two never work on one volume. Rancher's provisions only a claim that the binder has annotated for it, and deletes
//! only volumes that name it as their provisioner. Those of the stand-in name the built-in one, whatever their class.

use std::sync::Arc;

use api_types::{
    Str,
    core::{Container, Pod},
    storage::StorageClass,
};

use super::local_path::PATH_PARAMETER;
use crate::runner::View;

pub const PROVISIONER: &str = "rancher.io/local-path";
/// The name of its program, of its image, and of its container in the manifests of k3s, kind and Rancher.
const PROGRAM: &str = "local-path-provisioner";
const NAME_FLAG: &str = "--provisioner-name";
const NAME_VARIABLE: &str = "PROVISIONER_NAME";
/// Its parameter for the parent directory of the volumes.
const NODE_PATH: &str = "nodePath";

/// A pod of Rancher's provisioner. That has no Lease and registers nothing, so only its pod shows that it is installed.
/// One that does not run yet counts too: claims wait for a provisioner that starts or is broken.
pub fn find_provisioner(view: &View) -> Option<Arc<Pod>> {
    view.by_index(pods_by_provisioner, PROVISIONER).into_iter().min_by_key(|pod| pod.metadata.name.clone())
}

#[inline(never)]
fn pods_by_provisioner(pod: &Pod) -> Vec<Str> {
    if is_provisioner(pod) { vec![PROVISIONER.into()] } else { Vec::new() }
}

pub fn is_provisioner(pod: &Pod) -> bool {
    let serves = |container: &Container| runs_program(container) && provisioner_name(container) == PROVISIONER;
    pod.spec.containers.iter().any(serves) && !pod.is_terminal()
}

fn runs_program(container: &Container) -> bool {
    let names = [&container.name, &container.image].into_iter().chain(container.command.first());
    names.filter_map(|name| name.rsplit('/').next()).any(|name| name.contains(PROGRAM))
}

/// The Helm chart gives the provisioner another name by default, so that it serves other classes.
fn provisioner_name(container: &Container) -> &str {
    let mut words = container.command.iter().chain(&container.args).flat_map(|argument| argument.split('='));
    let flag = words.find(|word| *word == NAME_FLAG).and_then(|_| words.next());
    let variable = container.env.iter().find(|variable| variable.name == NAME_VARIABLE);
    let name = flag.or(variable.map(|variable| variable.value.as_str()));
    // A value that comes from elsewhere, such as a ConfigMap, may be the default one.
    name.filter(|name| !name.is_empty() && !name.contains("$(")).unwrap_or(PROVISIONER)
}

/// The class as the built-in provisioner takes it, and the names of the settings that it leaves out. Rancher's refuses
/// no parameter or mount option either.
pub fn translate(class: &StorageClass) -> (StorageClass, Vec<&str>) {
    let mut own = class.clone();
    own.parameters =
        class.parameters.get_str(NODE_PATH).map(|path| [(PATH_PARAMETER, path)].into()).unwrap_or_default();
    own.mount_options = Default::default();
    let parameters = class.parameters.keys().map(Str::as_str).filter(|name| *name != NODE_PATH);
    let ignored = parameters.chain((!class.mount_options.is_empty()).then_some("mountOptions"));
    (own, ignored.collect())
}

#[cfg(test)]
mod tests {
    use api_types::{
        Json as _,
        core::{Node, PersistentVolumeClaim},
    };
    use serde_json::{Value, json};

    use super::*;
    use crate::volumes::{SELECTED_NODE, local_path, sync_claim};

    fn pod(container: Value, phase: &str) -> Pod {
        let metadata = json!({"namespace": "storage", "name": "rancher"});
        Pod::from_json(&json!({"metadata": metadata, "spec": {"containers": [container]}, "status": {"phase": phase}}))
            .unwrap()
    }

    fn class() -> StorageClass {
        let parameters = json!({"nodePath": "/srv/data", "pathPattern": "{{ .PVC.Namespace }}/{{ .PVC.Name }}/"});
        let class = json!({
            "metadata": {"name": "moved"}, "provisioner": PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer",
            "parameters": parameters, "mountOptions": ["noatime"],
        });
        StorageClass::from_json(&class).unwrap()
    }

    fn claim() -> PersistentVolumeClaim {
        let metadata = json!({"namespace": "n", "name": "data", "uid": "1", "annotations": {SELECTED_NODE: "a"}});
        let claim =
            json!({"metadata": metadata, "spec": {"storageClassName": "moved"}, "status": {"phase": "Pending"}});
        PersistentVolumeClaim::from_json(&claim).unwrap()
    }

    fn node() -> Node {
        Node::from_json(&json!({"metadata": {"name": "a"}})).unwrap()
    }

    #[test]
    fn only_a_pod_that_serves_the_name_counts_as_the_provisioner() {
        let image = "docker.io/rancher/local-path-provisioner:v0.0.37";
        for (container, is_installed) in [
            (json!({"image": image}), true),
            (json!({"image": "mirror.example.com/storage:1", "command": ["/usr/bin/local-path-provisioner"]}), true),
            (json!({"image": image, "args": [NAME_FLAG, PROVISIONER]}), true),
            (json!({"image": image, "env": [{"name": NAME_VARIABLE, "valueFrom": {}}]}), true),
            (json!({"image": image, "command": [PROGRAM, "start", NAME_FLAG, "cluster.local/chart"]}), false),
            (json!({"image": image, "args": ["--provisioner-name=example.com/other"]}), false),
            (json!({"image": image, "env": [{"name": NAME_VARIABLE, "value": "example.com/other"}]}), false),
            (json!({"name": "helper-pod", "image": "example.com/local-path-provisioner/busybox"}), false),
        ] {
            assert_eq!(is_provisioner(&pod(container.clone(), "Pending")), is_installed, "{container}");
            assert!(!is_provisioner(&pod(container, "Failed")));
        }
    }

    #[test]
    fn the_volume_of_a_k3s_class_is_a_built_in_one_in_its_node_path() {
        let class = class();
        let (own, ignored) = translate(&class);
        assert_eq!(ignored, ["pathPattern", "mountOptions"]);
        let volume = local_path::provision(&claim(), &own, &node()).unwrap();
        assert_eq!(local_path::root(&volume), Some("/srv/data"));
        assert_eq!(volume.spec.storage_class_name, "moved");
    }

    #[test]
    fn a_claim_waits_for_ranchers_provisioner_only_while_that_is_installed() {
        let reasons = |view: &View| -> Vec<&str> {
            sync_claim::plan(&claim(), true, view).events.iter().map(|event| event.reason).collect()
        };
        let view = View::fixed().with(class()).with(node());
        assert_eq!(reasons(&view), [""; 0]);
        assert_eq!(sync_claim::plan(&claim(), true, &view).steps.len(), 1);
        let view = view.with(pod(json!({"name": PROGRAM}), "Running"));
        assert_eq!(reasons(&view), ["ExternalProvisioning"]);
    }
}
