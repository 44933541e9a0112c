//! Volumes of CSI drivers come to the node of their pods, and leave it when the kubelet has let go of them
//! (`volume/attachdetach`).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api_client::{
    Key, Patch,
    resource::{CSI_DRIVERS, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, VOLUME_ATTACHMENTS},
};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;

use super::claims_of;
use crate::{Controller, Event, Plan, Planned, Question, Step, Stop, View, Watch, Write};

/// A node that is not well may never say that it let go.
const FORCED_AFTER: i64 = 360;
const LATER: Duration = Duration::from_secs(30);

pub struct Attachments;

impl Controller for Attachments {
    /// Keys are nodes.
    fn watches(&self) -> Vec<Watch> {
        vec![
            Watch::new(&PODS, |change, _| {
                let pods = [&change.old, &change.new].into_iter().flatten();
                pods.filter(|pod| claims_of(pod).next().is_some()).filter_map(|pod| node_of(pod)).collect()
            }),
            Watch::new(&VOLUME_ATTACHMENTS, |change, view| {
                let attachment = change.object();
                let volume = view.get(&PERSISTENT_VOLUMES, "", attachment.text("/spec/source/persistentVolumeName"));
                let mut keys = volume.map(|volume| nodes_of_volume(&volume, view)).unwrap_or_default();
                keys.extend(node_of(attachment));
                keys
            }),
            Watch::new(&NODES, |change, _| {
                let state = |node: &Object| (node["status"]["volumesInUse"].clone(), is_out_of_service(node));
                let is_same = change.old.as_deref().map(state) == change.new.as_deref().map(state);
                if is_same { Vec::new() } else { vec![change.key()] }
            }),
            Watch::new(&PERSISTENT_VOLUMES, |change, view| nodes_of_volume(change.object(), view)),
            Watch::new(&PERSISTENT_VOLUME_CLAIMS, |change, view| {
                nodes_of_claim(change.object().namespace(), change.object().name(), view)
            }),
            Watch::new(&CSI_DRIVERS, |_, view| view.list(&NODES, "").iter().map(|node| Key::of(node)).collect()),
        ]
    }

    /// Two workers could attach an exclusive volume to two nodes at the same moment.
    fn workers(&self) -> usize {
        1
    }

    fn plan(&self, key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned {
        let node = view.get(&NODES, "", &key.name);
        let mut wanted = wanted(&key.name, view);
        let mut plan = Plan::none();
        let (mut attached, mut leaving) = (Vec::new(), Vec::new());
        let mut waiting = json!({});
        // A deleted node may still run: what it last reported counts, and everything if that is not known.
        let in_use = match &node {
            Some(node) => json!(node.items("/status/volumesInUse")),
            None => view.memory()["inUse"].clone(),
        };
        let is_ready = node.as_ref().is_some_and(|node| node.is_condition_true("Ready"));
        let attachments = view.find(&VOLUME_ATTACHMENTS, by_node, &key.name);
        for attachment in &attachments {
            let Some(volume) = wanted.remove(attachment.name()) else {
                if attachment.is_deleted() || !is_own(attachment, view) {
                    continue;
                }
                let since = view.memory()["waiting"][attachment.name()].as_i64().unwrap_or(now.unix_timestamp());
                let is_forced = !is_ready && now.unix_timestamp() - since > FORCED_AFTER
                    || node.as_deref().is_some_and(is_out_of_service);
                if !is_forced && (in_use.is_null() || is_in_use(attachment, &in_use)) {
                    waiting[attachment.name()] = since.into();
                    plan.again_in(LATER);
                } else {
                    leaving.push(Write::delete(&VOLUME_ATTACHMENTS, attachment));
                }
                continue;
            };
            let name = volume.object.name();
            if attachment.flag("/status/attached") && !attachment.is_deleted() {
                let unique = unique_name(&volume.object);
                let is_new = |node: &Object| {
                    !node.items("/status/volumesAttached").iter().any(|known| known["name"] == unique.as_str())
                };
                if node.as_deref().is_some_and(is_new) {
                    // The space belongs to it.
                    let text = format!("AttachVolume.Attach succeeded for volume {name:?} ");
                    plan.events.extend(
                        volume.pods.iter().map(|pod| Event::normal(pod, "SuccessfulAttachVolume", text.clone())),
                    );
                }
                attached.push(json!({"name": unique, "devicePath": attachment.name()}));
            } else if let Some(error) = attachment["status"]["attachError"]["message"].as_str() {
                let text = format!("AttachVolume.Attach failed for volume {name:?} : {error}");
                plan.events
                    .extend(volume.pods.iter().map(|pod| Event::warning(pod, "FailedAttachVolume", text.clone())));
            }
        }

        // A kubelet may use what stands here, so what leaves is taken out first.
        attached.sort_by_key(|volume: &Value| volume.text("/name").to_owned());
        if let Some(node) = node.as_ref().filter(|node| node.items("/status/volumesAttached") != attached) {
            let patch = Patch::Merge(json!({"status": {"volumesAttached": attached}}));
            plan.write(Write::patch_status(&NODES, node, patch));
        }
        plan.attempt(Step::Together(leaving));
        if node.is_some() {
            attach(&key.name, wanted, view, &mut plan)?;
        }
        if !attachments.is_empty() {
            plan.memory = json!({"waiting": waiting, "inUse": in_use});
        }
        Ok(plan)
    }
}

fn attach(node: &str, wanted: BTreeMap<String, Wanted>, view: &dyn View, plan: &mut Plan) -> Result<(), Stop> {
    let mut writes = Vec::new();
    for (name, volume) in wanted {
        let source = volume.object.name();
        if !is_shared(&volume.object) && is_attached_elsewhere(source, node, view)? {
            let text = format!(
                "Multi-Attach error for volume {source:?} Volume is already exclusively attached to one node and can't be \
                 attached to another"
            );
            plan.events.extend(volume.pods.iter().map(|pod| Event::warning(pod, "FailedAttachVolume", text.clone())));
            plan.again_in(LATER);
            continue;
        }
        let attachment = json!({
            "apiVersion": "storage.k8s.io/v1",
            "kind": "VolumeAttachment",
            "metadata": {"name": name},
            "spec": {
                "attacher": volume.object["spec"]["csi"]["driver"],
                "nodeName": node,
                "source": {"persistentVolumeName": source},
            },
        });
        writes.push(Write::create(&VOLUME_ATTACHMENTS, attachment));
    }
    plan.steps.push(Step::Together(writes));
    Ok(())
}

/// Asks the API server: the cache may not show yet what was just created for another node.
fn is_attached_elsewhere(volume: &str, node: &str, view: &dyn View) -> Result<bool, Stop> {
    let is_elsewhere =
        |other: &Object| other["spec"]["source"]["persistentVolumeName"] == volume && other["spec"]["nodeName"] != node;
    match &*view.ask(Question::list(&VOLUME_ATTACHMENTS, ""))? {
        Ok(all) => Ok(all.items("/items").iter().any(is_elsewhere)),
        Err(error) => Err(Stop::Retry(error.to_string())),
    }
}

fn is_out_of_service(node: &Object) -> bool {
    node.items("/spec/taints").iter().any(|taint| taint["key"] == "node.kubernetes.io/out-of-service")
}

/// An index: pods and attachments by their node.
fn by_node(object: &Object) -> Vec<String> {
    vec![object.text("/spec/nodeName").to_owned()]
}

fn node_of(object: &Object) -> Option<Key> {
    let name = object.text("/spec/nodeName");
    (!name.is_empty()).then(|| Key::new("", name))
}

/// The nodes of the pods that use a claim.
fn nodes_of_claim(namespace: &str, name: &str, view: &dyn View) -> Vec<Key> {
    let by_claim = |pod: &Object| claims_of(pod).map(|name| format!("{}/{name}", pod.namespace())).collect();
    view.find(&PODS, by_claim, &format!("{namespace}/{name}")).iter().filter_map(|pod| node_of(pod)).collect()
}

fn nodes_of_volume(volume: &Object, view: &dyn View) -> Vec<Key> {
    nodes_of_claim(volume.text("/spec/claimRef/namespace"), volume.text("/spec/claimRef/name"), view)
}

/// A volume that should be on a node, and whom it is for.
struct Wanted {
    object: Arc<Object>,
    pods: Vec<Arc<Object>>,
}

/// By the name of the attachment.
fn wanted(node: &str, view: &dyn View) -> BTreeMap<String, Wanted> {
    let mut all: BTreeMap<String, Wanted> = BTreeMap::new();
    let pods = view.find(&PODS, by_node, node);
    for pod in pods.iter().filter(|pod| !matches!(pod.text("/status/phase"), "Succeeded" | "Failed")) {
        for claim in claims_of(pod) {
            let Some(claim) = view.get(&PERSISTENT_VOLUME_CLAIMS, pod.namespace(), &claim) else { continue };
            let Some(volume) = view.get(&PERSISTENT_VOLUMES, "", claim.text("/spec/volumeName")) else { continue };
            let driver = volume.text("/spec/csi/driver");
            let needs_none =
                view.get(&CSI_DRIVERS, "", driver).is_some_and(|driver| driver["spec"]["attachRequired"] == false);
            if driver.is_empty() || needs_none {
                continue;
            }
            let name = attachment_name(driver, volume.text("/spec/csi/volumeHandle"), node);
            let entry = all.entry(name).or_insert_with(|| Wanted { object: volume, pods: Vec::new() });
            entry.pods.push(pod.clone());
        }
    }
    all
}

/// Kubelets find an attachment by this name.
fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    let digest = Sha256::digest(format!("{handle}{driver}{node}"));
    digest.iter().fold("csi-".to_owned(), |name, byte| name + &format!("{byte:02x}"))
}

/// Whether this controller created the attachment. Others belong to whoever created them.
fn is_own(attachment: &Object, view: &dyn View) -> bool {
    let source = attachment.text("/spec/source/persistentVolumeName");
    let Some(volume) = view.get(&PERSISTENT_VOLUMES, "", source) else {
        let is_digest = |digest: &str| digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit());
        return !source.is_empty() && attachment.name().strip_prefix("csi-").is_some_and(is_digest);
    };
    let (driver, handle) = (volume.text("/spec/csi/driver"), volume.text("/spec/csi/volumeHandle"));
    attachment.name() == attachment_name(driver, handle, attachment.text("/spec/nodeName"))
}

/// Whether `in_use`, a node's `volumesInUse`, has the attachment's volume. Its PersistentVolume may be gone.
fn is_in_use(attachment: &Object, in_use: &Value) -> bool {
    let names = in_use.items("").iter().filter_map(Value::as_str);
    let mut volumes = names.filter_map(|name| name.strip_prefix("kubernetes.io/csi/")?.split_once('^'));
    let node = attachment.text("/spec/nodeName");
    volumes.any(|(driver, handle)| attachment.name() == attachment_name(driver, handle, node))
}

/// As kubelets call it.
fn unique_name(volume: &Object) -> String {
    let source = &volume["spec"]["csi"];
    format!("kubernetes.io/csi/{}^{}", source.text("/driver"), source.text("/volumeHandle"))
}

/// Whether several nodes may have the volume.
fn is_shared(volume: &Object) -> bool {
    volume.items("/spec/accessModes").iter().any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany")
}
