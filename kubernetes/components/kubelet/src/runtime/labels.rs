//! The labels and annotations in which the runtime keeps the kubelet's state. They have upstream's names, so that
//! either kubelet can take over the other's containers.

use std::collections::HashMap;

use api_types::{
    ApiObject, Json, Labels,
    core::{Container, Pod},
};
use serde_json::json;

pub const POD_NAME: &str = "io.kubernetes.pod.name";
pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
pub const POD_UID: &str = "io.kubernetes.pod.uid";
pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";

pub const HASH: &str = "io.kubernetes.container.hash";
pub const RESTART_COUNT: &str = "io.kubernetes.container.restartCount";
pub const MESSAGE_PATH: &str = "io.kubernetes.container.terminationMessagePath";
pub const MESSAGE_POLICY: &str = "io.kubernetes.container.terminationMessagePolicy";
pub const GRACE_PERIOD: &str = "io.kubernetes.pod.terminationGracePeriod";
const DELETION_GRACE_PERIOD: &str = "io.kubernetes.pod.deletionGracePeriod";
pub const PRE_STOP: &str = "io.kubernetes.container.preStopHandler";
pub const PORTS: &str = "io.kubernetes.container.ports";
/// Not upstream's. See `pod::restart_all`.
pub const RESTART_ROUND: &str = "io.rudder.container.restartRound";

/// The bytes that the containers of a pod share for each annotation that is copied from the spec. JSON can be six times
/// as large as the stored pod, and the pod's containers must fit into one list.
const MAX_COPIED: usize = 1 << 20;

fn strings(map: &Labels) -> HashMap<String, String> {
    map.iter().map(|(key, value)| (key.into(), value.into())).collect()
}

fn identity(pod: &Pod) -> [(String, String); 3] {
    [(POD_NAME, pod.name()), (POD_NAMESPACE, pod.namespace()), (POD_UID, pod.uid())]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
}

pub fn of_sandbox(pod: &Pod) -> HashMap<String, String> {
    let mut labels = strings(&pod.metadata.labels);
    labels.extend(identity(pod));
    labels
}

pub fn sandbox_annotations(pod: &Pod) -> HashMap<String, String> {
    strings(&pod.metadata.annotations)
}

pub fn of_container(pod: &Pod, container: &Container) -> HashMap<String, String> {
    let mut labels = HashMap::from(identity(pod));
    labels.insert(CONTAINER_NAME.into(), container.name.to_string());
    labels
}

pub fn container_annotations(pod: &Pod, container: &Container, restarts: u32) -> HashMap<String, String> {
    let mut annotations = HashMap::from([
        (HASH.to_owned(), hash(container)),
        (RESTART_COUNT.to_owned(), restarts.to_string()),
        (MESSAGE_PATH.to_owned(), container.termination_message_path.to_string()),
        (MESSAGE_POLICY.to_owned(), container.termination_message_policy.to_string()),
    ]);
    let limit = MAX_COPIED / pod.spec.all_containers().count().max(1);
    let mut put = |key: &str, value: Option<String>| {
        annotations.extend(value.filter(|value| value.len() <= limit).map(|value| (key.to_owned(), value)));
    };
    put(DELETION_GRACE_PERIOD, pod.metadata.deletion_grace_period_seconds.map(|seconds| seconds.to_string()));
    put(GRACE_PERIOD, pod.spec.termination_grace_period_seconds.map(|seconds| seconds.to_string()));
    let pre_stop = container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.pre_stop.as_ref());
    put(PRE_STOP, pre_stop.map(|handler| handler.to_json().to_string()));
    put(PORTS, (!container.ports.is_empty()).then(|| container.ports.to_json().to_string()));
    annotations
}

/// Upstream's `HashContainer`: FNV-1a over Go's debug print of a JSON document with the image and the name. A running
/// container with another hash is restarted, so the result must never change.
pub fn hash(container: &Container) -> String {
    let document = json!({"image": container.image.as_str(), "name": container.name.as_str()}).to_string();
    // Go's encoder escapes these for HTML.
    let document = document.replace('&', "\\u0026").replace('<', "\\u003c").replace('>', "\\u003e");
    let bytes: Vec<String> = document.bytes().map(|byte| byte.to_string()).collect();
    let printed = format!("([]uint8)[{}]", bytes.join(" "));
    let hash = printed.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    format!("{hash:x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_that_of_upstream() {
        let hash = |json: &serde_json::Value| hash(&Container::from_json(json).unwrap());
        // Upstream's function computed these values.
        assert_eq!(hash(&json!({"name": "c<&", "image": "busybox:1.36"})), "52881e21");
        assert_eq!(hash(&json!({"name": "a", "image": "nginx", "command": ["x"]})), "9a9f78b");
    }

    #[test]
    fn a_huge_hook_is_not_copied() {
        let is_copied = |length: usize| {
            let container = json!({"lifecycle": {"preStop": {"exec": {"command": ["\u{1}".repeat(length)]}}}});
            let container = Container::from_json(&container).unwrap();
            container_annotations(&Pod::default(), &container, 0).contains_key(PRE_STOP)
        };
        assert_eq!([100_000, 200_000].map(is_copied), [true, false]);
    }
}
