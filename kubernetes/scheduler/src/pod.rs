//! What the scheduler keeps of a pod.

use std::sync::Arc;

use api_client::Key;
use schema::{Object, ObjectExt, Toleration};
use serde_json::Value;

use crate::{
    amounts::Amounts,
    disks::Disk,
    features,
    pod_affinity::Affinity,
    pod_volumes::Claim,
    selector::{Labels, NodeSelector, NodeTerm},
    spread::Constraint,
};

#[derive(Clone, Debug)]
pub struct Pod {
    pub key: Key,
    pub uid: String,
    pub priority: i64,
    pub is_ending: bool,
    /// Whether it ends to make room for another one.
    pub is_preempted: bool,
    /// Seconds since 1970, while it has not started far in the future.
    pub started: i64,
    pub labels: Labels,
    /// The node where room is made for it.
    pub nominated: String,
    pub never_preempts: bool,
    pub needs: Arc<Needs>,
    /// Its wishes about the pods around it, if it has any.
    pub affinity: Option<Arc<Affinity>>,
    pub spread: Option<Arc<[Constraint]>>,
    pub claims: Vec<Claim>,
    pub has_resource_claims: bool,
    /// Kind and name of the object that manages it.
    pub owner: Option<(String, String)>,
}

/// All that decides, on its own, how a pod and a node suit each other. Pods with equal needs share what was found out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Needs {
    pub amounts: Amounts,
    pub ports: Vec<Port>,
    pub disks: Vec<Disk>,
    pub features: Vec<&'static str>,
    pub tolerations: Vec<Toleration>,
    pub nodes: NodeSelector,
    /// The only nodes that come into question, if the pod names them.
    pub names: Option<Vec<String>>,
    /// Liked nodes, with weights.
    pub liked: Vec<(i64, NodeTerm)>,
    pub images: Vec<String>,
    pub containers: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Port {
    /// Empty: all addresses of the node.
    address: String,
    protocol: String,
    number: i64,
}

impl Port {
    pub fn collides(&self, other: &Self) -> bool {
        self.number == other.number
            && self.protocol == other.protocol
            && (self.address.is_empty() || other.address.is_empty() || self.address == other.address)
    }
}

impl Pod {
    /// Whether nodes are judged the same with this pod as with the other.
    pub fn counts_like(&self, other: &Self) -> bool {
        self.needs.amounts == other.needs.amounts
            && self.needs.ports == other.needs.ports
            && self.is_ending == other.is_ending
            && self.labels == other.labels
            && self.affinity == other.affinity
    }

    pub fn read(object: &Object) -> Self {
        let target = object.condition("DisruptionTarget");
        let started = schema::time::parse(object.text("/status/startTime"));
        let labels = Labels::of(object);
        Self {
            key: Key::of(object),
            uid: object.uid().to_owned(),
            priority: object.int("/spec/priority").unwrap_or(0),
            is_ending: object.is_deleted(),
            is_preempted: object.is_deleted()
                && target
                    .is_some_and(|target| target["reason"] == "PreemptionByScheduler" && target["status"] == "True"),
            started: started.map_or(i64::MAX, |time| time.unix_timestamp()),
            nominated: object.text("/status/nominatedNodeName").to_owned(),
            never_preempts: object["spec"]["preemptionPolicy"] == "Never",
            affinity: Affinity::read(object),
            spread: Constraint::read_all(object, &labels),
            claims: Claim::read_all(object),
            has_resource_claims: !object.items("/spec/resourceClaims").is_empty(),
            owner: object.controller().map(|owner| (owner.text("/kind").to_owned(), owner.text("/name").to_owned())),
            labels,
            needs: Arc::new(Needs::read(object)),
        }
    }
}

impl Needs {
    fn read(pod: &Object) -> Self {
        let containers = pod.items("/spec/containers");
        let first = pod.items("/spec/initContainers");
        let stay = first.iter().filter(|container| container["restartPolicy"] == "Always");
        let ports = stay.chain(containers).flat_map(|container| container.items("/ports"));
        let ports = ports.filter(|port| port.int("/hostPort").is_some_and(|port| port > 0)).map(|port| Port {
            address: match port.text("/hostIP") {
                "0.0.0.0" => String::new(),
                address => address.to_owned(),
            },
            protocol: match port.text("/protocol") {
                "" => "TCP".to_owned(),
                protocol => protocol.to_owned(),
            },
            number: port.int("/hostPort").unwrap_or(0),
        });
        let liked = pod["spec"]["affinity"]["nodeAffinity"]
            .items("/preferredDuringSchedulingIgnoredDuringExecution")
            .iter()
            .filter_map(|liked| Some((liked.int("/weight")?, NodeTerm::read(&liked["preference"])?)));
        let volumes = pod.items("/spec/volumes").iter().map(|volume| volume.text("/image/reference"));
        let images = first.iter().chain(containers).map(|container| container.text("/image"));
        Self {
            amounts: Amounts::of_pod(pod),
            ports: ports.collect(),
            disks: Disk::read_all(pod),
            features: features::needed(pod),
            tolerations: Toleration::of_pod(pod),
            nodes: NodeSelector::of_pod(pod),
            names: NodeSelector::names(pod),
            liked: liked.collect(),
            images: images.chain(volumes).filter(|image| !image.is_empty()).map(full_name).collect(),
            containers: i64::try_from(containers.len() + first.len()).unwrap_or(i64::MAX),
        }
    }
}

/// An image without a tag is the latest.
fn full_name(image: &str) -> String {
    let tag = image.rfind(':').map_or(-1, |place| place as i64);
    let path = image.rfind('/').map_or(-1, |place| place as i64);
    if tag <= path { format!("{image}:latest") } else { image.to_owned() }
}

/// The place of a pod's node in its object.
pub fn node_of(pod: &Object) -> &str {
    pod.text("/spec/nodeName")
}

/// Whether something still holds the pod back from the queue.
pub fn is_gated(pod: &Object) -> bool {
    pod.pointer("/spec/schedulingGates").and_then(Value::as_array).is_some_and(|gates| !gates.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_collide_on_a_common_address() {
        let port = |address: &str, protocol: &str| {
            let port = json!({"hostPort": 80, "hostIP": address, "protocol": protocol});
            let pod = json!({"spec": {"containers": [{"ports": [port, {"containerPort": 9}]}]}});
            let ports = Needs::read(&pod).ports;
            assert_eq!(ports.len(), 1);
            ports[0].clone()
        };
        assert!(port("0.0.0.0", "").collides(&port("10.0.0.1", "TCP")));
        assert!(!port("10.0.0.2", "TCP").collides(&port("10.0.0.1", "TCP")));
        assert!(!port("", "UDP").collides(&port("", "TCP")));
    }

    #[test]
    fn images_without_tag_are_the_latest() {
        assert_eq!(full_name("nginx"), "nginx:latest");
        assert_eq!(full_name("localhost:5000/nginx"), "localhost:5000/nginx:latest");
        assert_eq!(full_name("localhost:5000/nginx:1"), "localhost:5000/nginx:1");
    }
}
