//! Reads the NetworkPolicies between a pod and one destination, and asks the network's own model for the verdict.

use std::{net::IpAddr, sync::Arc};

use api_types::{
    ApiObject, Json as _,
    core::{ConfigMap, Namespace, Pod, Protocol},
    meta::{LabelSelector, ObjectMeta},
    networking::NetworkPolicy,
};
use network::policies::{Direction, Packet, Peer, Verdict};

use crate::{
    Finding, ObjectRef,
    reader::{Lookup, Reader},
    text,
};

const NAME_LABEL: &str = "kubernetes.io/metadata.name";

pub struct Destination {
    pub address: IpAddr,
    pub protocol: Protocol,
    pub port: i32,
    /// `None` for an address outside the pod network.
    pub pod: Option<Arc<Pod>>,
    /// Whether it is Rudder's DNS server, which is no pod and so has no ingress policies.
    pub is_built_in_dns: bool,
}

pub enum Outcome {
    /// With the policy that allows the packet, if the pod is isolated.
    Passes(Option<ObjectRef>),
    Dropped(Finding),
    /// Policies or namespaces cannot be read, or a policy that denies the packet may not be enforced.
    Unknown,
}

pub async fn judge(reader: &mut Reader<'_>, source: &Pod, to: &Destination, direction: Direction) -> Outcome {
    let from = (!source.spec.host_network).then_some(source);
    let (own, other) = match direction {
        Direction::Egress => (from, to.pod.as_deref()),
        Direction::Ingress => (to.pod.as_deref().filter(|_| !to.is_built_in_dns), from),
    };
    // A node always reaches its own pods.
    let Some(own) = own.filter(|own| from.is_some() || own.spec.node_name != source.spec.node_name) else {
        return Outcome::Passes(None);
    };
    let Some(mut policies) = reader.list::<NetworkPolicy>(own.namespace()).await else { return Outcome::Unknown };
    policies.retain(|policy| direction.isolates(policy, own));
    let mut namespace = None;
    if let Some(other) = other {
        namespace = namespace_for(reader, other.namespace(), &policies).await;
        if namespace.is_none() {
            return Outcome::Unknown;
        }
    }

    let mut addresses = source.status.pod_ips.iter().filter_map(|it| it.ip.addr());
    let Some(address) = addresses.find(|address| address.is_ipv4() == to.address.is_ipv4()) else {
        let cause = format!("The pod has no address in the IP family of the endpoint {}.", to.address);
        return Outcome::Dropped(Finding::new("IPFamily", cause, "Give the Service the pod's family in ipFamilies."));
    };
    // Selectors are matched only against the other end, so only its namespace matters.
    let namespace = namespace.as_deref();
    let packet = Packet {
        from: Peer { address, pod: from, namespace },
        to: Peer { address: to.address, pod: to.pod.as_deref(), namespace },
        protocol: to.protocol.clone(),
        port: to.port,
    };
    match packet.verdict(direction, policies.iter().map(|policy| &**policy)) {
        Verdict::NotIsolated => Outcome::Passes(None),
        Verdict::Allowed(policy) => Outcome::Passes(Some(ObjectRef::of(policy))),
        Verdict::Denied(isolating) => {
            let denial = denied(&packet, direction, &isolating);
            if_enforced(reader, denial).await.map_or(Outcome::Unknown, Outcome::Dropped)
        }
    }
}

/// Whether the cluster runs with `--disable policies`. Another program may enforce them then, or none.
pub async fn are_disabled(reader: &mut Reader<'_>) -> bool {
    let Lookup::Found(info) = reader.get::<ConfigMap>("kube-public", "cluster-info").await else { return false };
    info.data.get_str("disabled").unwrap_or_default().split(',').any(|part| part.trim() == "policies")
}

/// Turns a denial, whose chain is its policy, into a hint if Rudder does not enforce it.
async fn if_enforced(reader: &mut Reader<'_>, mut denial: Finding) -> Option<Finding> {
    if !are_disabled(reader).await {
        return Some(denial);
    }
    let policy = denial.chain.pop()?;
    reader.hint(&policy, [denial.with(["With --disable policies, this holds only if another program enforces it."])]);
    None
}

/// Finds policies that let no client in to any of the pods. What other policies do depends on the client.
pub async fn closed_to_all(reader: &mut Reader<'_>, pods: &[Arc<Pod>]) -> Option<Finding> {
    let mut policies = reader.list::<NetworkPolicy>(pods.first()?.namespace()).await?;
    let isolates =
        |policy: &NetworkPolicy, pod: &Pod| !pod.spec.host_network && Direction::Ingress.isolates(policy, pod);
    policies.retain(|policy| pods.iter().any(|pod| isolates(policy, pod)));
    let first = ObjectRef::of(&**policies.first()?);
    let are_all_isolated = pods.iter().all(|pod| policies.iter().any(|policy| isolates(policy, pod)));
    if !are_all_isolated || policies.iter().any(|policy| !policy.spec.ingress.is_empty()) {
        reader.not_tried("which clients NetworkPolicies let in (ask with --from and --to)");
        return None;
    }
    let cause = format!("The policy {} isolates the Service's pods, and no ingress rule lets a client in.", first.name);
    let next = format!("Add an ingress rule, in a new policy or with {}.", first.kubectl("edit"));
    if_enforced(reader, Finding::new("IngressDenied", cause, next).at(first)).await
}

/// Reads the namespace only if a policy selects by more than its name, since many users may not read namespaces.
async fn namespace_for(reader: &mut Reader<'_>, name: &str, policies: &[Arc<NetworkPolicy>]) -> Option<Arc<Namespace>> {
    if !policies.iter().any(|policy| needs_namespace_labels(policy)) {
        let metadata = ObjectMeta { labels: [(NAME_LABEL, name)].into(), ..ObjectMeta::named("", name) };
        return Some(Arc::new(Namespace { metadata, ..Namespace::default() }));
    }
    match reader.get("", name).await {
        Lookup::Found(namespace) => Some(namespace),
        Lookup::Missing | Lookup::Unknown => None,
    }
}

fn needs_namespace_labels(policy: &NetworkPolicy) -> bool {
    let ingress = policy.spec.ingress.iter();
    let egress = policy.spec.egress.iter();
    let peers = ingress.flat_map(|rule| &rule.from).chain(egress.flat_map(|rule| &rule.to));
    peers.filter_map(|peer| peer.namespace_selector.as_deref()).any(|selector: &LabelSelector| {
        let mut keys = selector.match_labels.keys().chain(selector.match_expressions.iter().map(|it| &it.key));
        keys.any(|key| *key != NAME_LABEL)
    })
}

fn denied(packet: &Packet<'_>, direction: Direction, isolating: &[&NetworkPolicy]) -> Finding {
    let (other, side, isolated) = match direction {
        Direction::Egress => (packet.to, "to", "the source pod"),
        Direction::Ingress => (packet.from, "from", "the destination"),
    };
    let peer = match other.pod {
        Some(pod) if pod.labels().is_empty() => format!("a pod without labels in the namespace {}", pod.namespace()),
        Some(pod) => {
            // Controllers add these labels, and no policy should select by them.
            let mut labels = pod.labels().clone();
            labels
                .retain(|key, _| !key.ends_with("-hash") && !key.ends_with("pod-name") && !key.ends_with("pod-index"));
            format!("pods with {} in the namespace {}", text::labels(&labels), pod.namespace())
        }
        None => format!("the address {}", other.address),
    };
    let name = direction.name();
    let port = format!("{}/{}", packet.port, packet.protocol);
    let names = text::list(isolating.iter().map(|policy| policy.name()));
    let subject = if isolating.len() == 1 {
        format!("The policy {names} isolates")
    } else {
        format!("The policies {names} isolate")
    };
    let cause = format!("{subject} {isolated}, and no {name} rule allows port {port} {side} {peer}.");
    let first = ObjectRef::of(isolating[0]);
    let next = format!("Add such an {name} rule, in a new policy or with {}.", first.kubectl("edit"));
    let rules = |policy: &&NetworkPolicy| {
        let rules =
            if direction == Direction::Ingress { policy.spec.ingress.to_json() } else { policy.spec.egress.to_json() };
        match rules.as_array().filter(|rules| !rules.is_empty()) {
            Some(_) => format!("{} allows: {rules}", policy.name()),
            None => format!("{} has no {name} rules.", policy.name()),
        }
    };
    let reason = if direction == Direction::Ingress { "IngressDenied" } else { "EgressDenied" };
    Finding::new(reason, cause, next).with(isolating.iter().map(rules)).at(first)
}

#[cfg(test)]
mod tests {
    use api_client::{ClientConfig, Resource};
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_denial_is_only_a_hint_where_policies_are_disabled() {
        let config = ClientConfig { server: "http://127.0.0.1:0".to_owned(), ..ClientConfig::default() };
        let client = config.connect().unwrap();
        let metadata = json!({"namespace": "a", "name": "b"});
        let pod = json!({"metadata": metadata, "status": {"podIPs": [{"ip": "10.0.0.1"}]}});
        let pod = Arc::new(Pod::from_json(&pod).unwrap());
        let policy = json!({"metadata": metadata, "spec": {"podSelector": {}, "policyTypes": ["Ingress"]}});
        let policies = Some(vec![Arc::new(NetworkPolicy::from_json(&policy).unwrap())]);
        let address = IpAddr::from([10, 0, 0, 2]);
        let protocol = Protocol::TCP;
        let to = Destination { address, protocol, port: 80, pod: Some(pod.clone()), is_built_in_dns: false };
        for (disabled, is_enforced) in [("dns", true), ("dns,policies", false)] {
            let info = Arc::new(ConfigMap::from_json(&json!({"data": {"disabled": disabled}})).unwrap());
            let mut reader = Reader::new(&client);
            // The reader answers from its cache alone.
            reader.has_given_up = true;
            reader.remember(Resource::of::<ConfigMap>().path("kube-public", "cluster-info"), Lookup::Found(info));
            reader.remember(format!("{}?&", Resource::of::<NetworkPolicy>().path("a", "")), policies.clone());
            let outcome = judge(&mut reader, &pod, &to, Direction::Ingress).await;
            assert_eq!(matches!(outcome, Outcome::Dropped(_)), is_enforced);
            assert_eq!(closed_to_all(&mut reader, std::slice::from_ref(&pod)).await.is_some(), is_enforced);
            assert_eq!(reader.hints.len(), if is_enforced { 0 } else { 2 });
        }
    }
}
