//! Which pods leave a lost machine at once, without waiting for their default toleration.
//!
//! The machine may be cut off and still run them, so a second copy must do no harm.

use api_types::{
    ApiObject as _, Json as _,
    apps::ReplicaSet,
    core::{
        Node, PersistentVolume, PersistentVolumeAccessMode, PersistentVolumeClaim, Pod, Taint, TaintEffect, Toleration,
        Volume,
    },
    rules::{RequiredNodeAffinity, find_untolerated_taint},
};

use super::{is_ready, taints::UNREACHABLE};
use crate::runner::View;

/// What the admission plugin DefaultTolerationSeconds gives a pod, unless the administrator has chosen another time.
const DEFAULT_TOLERATION_SECONDS: i64 = 300;
/// The volume sources that a new pod gets anew, or that are made for several machines.
const PORTABLE_SOURCES: [&str; 10] =
    ["configMap", "secret", "projected", "downwardAPI", "emptyDir", "ephemeral", "image", "csi", "nfs", "gitRepo"];

pub fn is_replaceable(pod: &Pod, view: &View) -> bool {
    let Some(owner) = pod.controller() else { return false };
    let set = view.get::<ReplicaSet>(pod.namespace(), &owner.name).filter(|set| set.metadata.uid == owner.uid);
    let Some(template) = set.as_ref().map(|set| &set.spec.template.spec) else { return false };
    let is_default = |toleration: &Toleration| toleration.toleration_seconds == Some(DEFAULT_TOLERATION_SECONDS);
    template.node_name.is_empty()
        && !template.tolerations.iter().any(is_about_unreachable)
        && pod.spec.tolerations.iter().filter(|it| is_about_unreachable(it)).all(is_default)
        && pod.spec.volumes.iter().all(|volume| is_portable(volume, pod, view))
        && has_another_node(pod, view)
}

fn is_about_unreachable(toleration: &Toleration) -> bool {
    let taint = |effect| Taint { key: UNREACHABLE.into(), effect, ..Taint::default() };
    [TaintEffect::NoExecute, TaintEffect::NoSchedule].into_iter().any(|effect| toleration.tolerates(&taint(effect)))
}

fn is_portable(volume: &Volume, pod: &Pod, view: &View) -> bool {
    if let Some(source) = &volume.persistent_volume_claim {
        return view.get::<PersistentVolumeClaim>(pod.namespace(), &source.claim_name).is_some_and(|claim| {
            use PersistentVolumeAccessMode::{ReadOnlyMany, ReadWriteMany};
            let volume = view.get::<PersistentVolume>("", &claim.spec.volume_name);
            claim.spec.access_modes.iter().any(|mode| matches!(mode, ReadWriteMany | ReadOnlyMany))
                && volume.is_some_and(|it| it.spec.node_affinity.is_none() && it.spec.host_path.is_none())
        });
    }
    if volume.host_path.is_some() {
        // A pod that only reads the machine's files, such as its time zone, keeps no data there.
        let containers = pod.spec.containers.iter().chain(&pod.spec.init_containers);
        return containers.flat_map(|it| &it.volume_mounts).all(|mount| mount.name != volume.name || mount.read_only);
    }
    let fields = volume.to_json();
    PORTABLE_SOURCES.iter().any(|source| fields.get(source).is_some())
}

/// A pod that only its own node could take is better left there, in case the machine is merely cut off.
fn has_another_node(pod: &Pod, view: &View) -> bool {
    let affinity = RequiredNodeAffinity::new(&pod.spec);
    view.list::<Node>("").iter().any(|node| {
        node.name() != pod.spec.node_name.as_str()
            && is_ready(node)
            && affinity.matches(node)
            && find_untolerated_taint(&node.spec.taints, &pod.spec.tolerations, Taint::prevents_scheduling).is_none()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The pod has the template's spec, its node and the default toleration, and then the `injected` fields.
    fn moves(template: &Value, injected: &Value) -> bool {
        let mut spec = template.clone();
        let default =
            json!({"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300});
        spec["tolerations"] = template.get("tolerations").cloned().unwrap_or(json!([default]));
        spec["nodeName"] = "lost".into();
        spec.as_object_mut().unwrap().extend(injected.as_object().unwrap().clone());
        let owners = [json!({"name": "web", "uid": "1", "controller": true})];
        let pod = Pod::from_json(&json!({"metadata": {"ownerReferences": owners}, "spec": spec})).unwrap();
        let set = json!({"metadata": {"name": "web", "uid": "1"}, "spec": {"template": {"spec": template}}});
        let mut view = View::fixed().with(ReplicaSet::from_json(&set).unwrap());
        for name in ["lost", "other"] {
            let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            let node = json!({"metadata": {"name": name, "labels": {"name": name}}, "status": status});
            view = view.with(Node::from_json(&node).unwrap());
        }
        for (name, mode, spec) in [
            ("shared", "ReadWriteMany", json!({"nfs": {}})),
            ("attached", "ReadWriteOnce", json!({"csi": {}})),
            ("local", "ReadWriteMany", json!({"nodeAffinity": {}})),
        ] {
            let claim = json!({"metadata": {"name": name}, "spec": {"accessModes": [mode], "volumeName": name}});
            view = view
                .with(PersistentVolumeClaim::from_json(&claim).unwrap())
                .with(PersistentVolume::from_json(&json!({"metadata": {"name": name}, "spec": spec})).unwrap());
        }
        is_replaceable(&pod, &view)
    }

    #[test]
    fn only_a_pod_that_can_simply_be_replaced_moves() {
        let claim = |name: &str| json!({"volumes": [{"persistentVolumeClaim": {"claimName": name}}]});
        let host_path = |is_read_only: bool| {
            let containers = [json!({"volumeMounts": [{"name": "v", "readOnly": is_read_only}]})];
            json!({"volumes": [{"name": "v", "hostPath": {"path": "/srv"}}], "containers": containers})
        };
        let tolerating = |seconds: i64| json!({"tolerations": [{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": seconds}]});
        for (template, expected) in [
            (json!({}), true),
            (json!({"volumes": [{"emptyDir": {}}, {"configMap": {}}]}), true),
            (claim("shared"), true),
            (host_path(true), true),
            (json!({"tolerations": [{"key": "gpu", "operator": "Exists"}]}), true),
            (claim("attached"), false),
            (claim("local"), false),
            (claim("missing"), false),
            (host_path(false), false),
            (json!({"volumes": [{"iscsi": {}}]}), false),
            (tolerating(300), false),
            (json!({"tolerations": [{"operator": "Exists", "effect": "NoSchedule"}]}), false),
            (json!({"nodeName": "lost"}), false),
            (json!({"nodeSelector": {"name": "lost"}}), false),
        ] {
            assert_eq!(moves(&template, &json!({})), expected, "{template}");
        }
        assert!(!moves(&json!({}), &tolerating(3600)));
    }
}
