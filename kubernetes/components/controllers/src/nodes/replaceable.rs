//! Which pods leave a lost machine at once, without waiting for their default toleration.
//!
//! The machine may be cut off and still run them, so a second copy must do no harm.

use api_types::{
    ApiObject as _, Json as _,
    apps::{Deployment, DeploymentStrategyType, ReplicaSet},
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
/// The volume sources that a new pod gets anew.
const PORTABLE_SOURCES: [&str; 9] =
    ["configMap", "secret", "projected", "downwardAPI", "emptyDir", "ephemeral", "image", "csi", "gitRepo"];

pub fn is_replaceable(pod: &Pod, view: &View) -> bool {
    let Some(owner) = pod.controller() else { return false };
    let set = view.get::<ReplicaSet>(pod.namespace(), &owner.name).filter(|set| set.metadata.uid == owner.uid);
    let Some(set) = set else { return false };
    let template = &set.spec.template.spec;
    let deployment = set.controller().and_then(|owner| view.get::<Deployment>(pod.namespace(), &owner.name));
    // That strategy says that two pods must not use the same data.
    let may_share = deployment.is_none_or(|it| it.spec.strategy.type_ != DeploymentStrategyType::Recreate);
    let is_default = |toleration: &Toleration| toleration.toleration_seconds == Some(DEFAULT_TOLERATION_SECONDS);
    template.node_name.is_empty()
        && !template.tolerations.iter().any(is_about_unreachable)
        && pod.spec.tolerations.iter().filter(|it| is_about_unreachable(it)).all(is_default)
        && pod.spec.volumes.iter().all(|volume| is_portable(volume, pod, may_share, view))
        && has_another_node(pod, view)
}

fn is_about_unreachable(toleration: &Toleration) -> bool {
    let taint = |effect| Taint { key: UNREACHABLE.into(), effect, ..Taint::default() };
    [TaintEffect::NoExecute, TaintEffect::NoSchedule].into_iter().any(|effect| toleration.tolerates(&taint(effect)))
}

fn is_portable(volume: &Volume, pod: &Pod, may_share: bool, view: &View) -> bool {
    let mut mounts = pod.spec.containers.iter().chain(&pod.spec.init_containers).flat_map(|it| &it.volume_mounts);
    let mut devices = pod.spec.containers.iter().flat_map(|it| &it.volume_devices);
    let is_only_read =
        mounts.all(|it| it.name != volume.name || it.read_only) && devices.all(|it| it.name != volume.name);
    if let Some(source) = &volume.persistent_volume_claim {
        let Some(claim) = view.get::<PersistentVolumeClaim>(pod.namespace(), &source.claim_name) else { return false };
        let is_only_read = is_only_read || source.read_only;
        let is_shared = claim.spec.access_modes.iter().any(|mode| match mode {
            PersistentVolumeAccessMode::ReadWriteMany => is_only_read || may_share,
            PersistentVolumeAccessMode::ReadOnlyMany => is_only_read,
            _ => false,
        });
        let bound = view.get::<PersistentVolume>("", &claim.spec.volume_name);
        return is_shared && bound.is_some_and(|it| it.spec.node_affinity.is_none() && it.spec.host_path.is_none());
    }
    // A pod that only reads the machine's files, such as its time zone, keeps no data there.
    if volume.host_path.is_some() || volume.nfs.is_some() {
        return is_only_read || may_share && volume.nfs.is_some();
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
    fn moves(template: &Value, injected: &Value, strategy: &str) -> bool {
        let mut spec = template.clone();
        let default =
            json!({"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300});
        spec["tolerations"] = template.get("tolerations").cloned().unwrap_or(json!([default]));
        spec["nodeName"] = "lost".into();
        spec.as_object_mut().unwrap().extend(injected.as_object().unwrap().clone());
        let owners = [json!({"name": "web", "uid": "1", "controller": true})];
        let pod = Pod::from_json(&json!({"metadata": {"ownerReferences": owners}, "spec": spec})).unwrap();
        let set = json!({"metadata": {"name": "web", "uid": "1", "ownerReferences": owners}, "spec": {"template": {"spec": template}}});
        let mut view = View::fixed().with(ReplicaSet::from_json(&set).unwrap());
        let deployment = json!({"metadata": {"name": "web"}, "spec": {"strategy": {"type": strategy}}});
        view = view.with(Deployment::from_json(&deployment).unwrap());
        for name in ["lost", "other"] {
            let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            let node = json!({"metadata": {"name": name, "labels": {"name": name}}, "status": status});
            view = view.with(Node::from_json(&node).unwrap());
        }
        for (name, mode, spec) in [
            ("shared", "ReadWriteMany", json!({"nfs": {}})),
            ("readable", "ReadOnlyMany", json!({"csi": {}})),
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
        let mounting = |mut volume: Value, is_read_only: bool| {
            volume["name"] = "v".into();
            json!({"volumes": [volume], "containers": [{"volumeMounts": [{"name": "v", "readOnly": is_read_only}]}]})
        };
        let source = |name: &str| json!({"persistentVolumeClaim": {"claimName": name}});
        let claim = |name: &str| mounting(source(name), false);
        let host_path = |is_read_only: bool| mounting(json!({"hostPath": {"path": "/srv"}}), is_read_only);
        let tolerating = |seconds: i64| json!({"tolerations": [{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": seconds}]});
        for (template, expected) in [
            (json!({}), true),
            (json!({"volumes": [{"emptyDir": {}}, {"configMap": {}}]}), true),
            (claim("shared"), true),
            (mounting(source("readable"), true), true),
            (claim("readable"), false),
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
            assert_eq!(moves(&template, &json!({}), "RollingUpdate"), expected, "{template}");
        }
        assert!(!moves(&json!({}), &tolerating(3600), "RollingUpdate"));
        let recreated = [json!({}), claim("shared"), mounting(json!({"nfs": {}}), false)];
        assert_eq!(recreated.map(|template| moves(&template, &json!({}), "Recreate")), [true, false, false]);
    }
}
