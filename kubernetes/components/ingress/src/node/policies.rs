//! The NetworkPolicies of pods that another namespace's ExternalName leads to.
//!
//! The kernel lets a node reach its own pods, so their policies are checked here. Other nodes check theirs.

use std::{
    collections::HashSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api_types::{
    ApiObject as _,
    core::{Namespace, Node, Pod, Protocol},
    discovery::EndpointSlice,
    networking::NetworkPolicy,
};
use network::policies::{Direction, Packet, Peer, Verdict, ingress_proxy_addresses, ingress_proxy_pod};

/// What decides whether the pods of this node admit its proxy.
pub struct LocalPolicies {
    pub node: Arc<Node>,
    /// Those of this node.
    pub pods: Vec<Arc<Pod>>,
    pub policies: Vec<Arc<NetworkPolicy>>,
    pub proxy_namespace: Option<Arc<Namespace>>,
}

impl LocalPolicies {
    /// Returns those of a Service's endpoints that are pods of this node and do not admit the proxy.
    pub fn closed(&self, slices: &[Arc<EndpointSlice>], endpoints: &[SocketAddr]) -> HashSet<SocketAddr> {
        let local = slices.iter().flat_map(|slice| &slice.endpoints).filter(|endpoint| {
            endpoint.node_name.as_deref() == Some(self.node.name())
                && endpoint.target_ref.as_ref().is_some_and(|target| target.kind == "Pod")
        });
        let local: HashSet<IpAddr> = local.filter_map(|endpoint| endpoint.addresses.first()?.addr()).collect();
        let running = self.pods.iter().filter(|pod| !pod.is_terminal());
        let holders: Vec<(IpAddr, &Pod)> =
            running.flat_map(|pod| pod.status.pod_ips.iter().filter_map(|it| Some((it.ip.addr()?, &**pod)))).collect();
        let is_closed = |endpoint: &SocketAddr| {
            let mut pods = holders.iter().filter(|(address, _)| *address == endpoint.ip()).peekable();
            // A slice may arrive before its pod.
            let is_unknown = pods.peek().is_none() && local.contains(&endpoint.ip());
            is_unknown || pods.any(|(_, pod)| !self.admits(pod, *endpoint))
        };
        endpoints.iter().copied().filter(is_closed).collect()
    }

    fn admits(&self, pod: &Pod, endpoint: SocketAddr) -> bool {
        let proxy = ingress_proxy_pod();
        let admits_from = |address: IpAddr| {
            let packet = Packet {
                from: Peer { address, pod: Some(&proxy), namespace: self.proxy_namespace.as_deref() },
                to: Peer { address: endpoint.ip(), pod: Some(pod), namespace: None },
                protocol: Protocol::TCP,
                port: endpoint.port().into(),
            };
            !matches!(packet.verdict(Direction::Ingress, self.policies.iter().map(Arc::as_ref)), Verdict::Denied(_))
        };
        let mut sources = ingress_proxy_addresses(&self.node);
        sources.retain(|source| source.is_ipv4() == endpoint.is_ipv4());
        pod.spec.host_network || sources.into_iter().any(admits_from)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::plan::fixture::decode;

    /// The Service has a pod on this node, a pod of this node that is not known yet, and a pod elsewhere.
    fn closed(pod_selector: Value, rules: Value) -> Vec<String> {
        let addresses = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
        let node = json!({"metadata": {"name": "here"}, "status": {"addresses": addresses}});
        let pod = json!({
            "metadata": {"namespace": "books", "labels": {"app": "ledger"}},
            "spec": {"containers": [{"ports": [{"name": "http", "containerPort": 8080, "protocol": "TCP"}]}]},
            "status": {"podIPs": [{"ip": "10.1.0.2"}]},
        });
        let policy =
            json!({"metadata": {"namespace": "books"}, "spec": {"podSelector": pod_selector, "ingress": rules}});
        let namespace = json!({"metadata": {"name": "kube-system", "labels": {"role": "system"}}});
        let local = LocalPolicies {
            node: decode(&node),
            pods: vec![decode(&pod)],
            policies: vec![decode(&policy)],
            proxy_namespace: Some(decode(&namespace)),
        };
        let all = [("10.1.0.2", "here"), ("10.1.0.3", "here"), ("10.1.1.2", "far")];
        let listed = all.map(|(ip, node)| json!({"addresses": [ip], "nodeName": node, "targetRef": {"kind": "Pod"}}));
        let endpoints = all.map(|(ip, _)| SocketAddr::new(ip.parse().unwrap(), 8080));
        let closed = local.closed(&[decode(&json!({"endpoints": listed}))], &endpoints);
        endpoints.iter().filter(|it| closed.contains(it)).map(|it| it.ip().to_string()).collect()
    }

    #[test]
    fn a_pod_of_this_node_is_closed_unless_its_policies_admit_the_proxy() {
        let system = json!({"namespaceSelector": {"matchLabels": {"role": "system"}}});
        for rules in [
            json!([{}]),
            json!([{"ports": [{"port": "http"}]}]),
            json!([{"from": [system], "ports": [{"port": 8080}]}]),
            json!([{"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}]),
        ] {
            assert_eq!(closed(json!({}), rules.clone()), ["10.1.0.3"], "{rules}");
        }
        for rules in [
            json!([]),
            json!([{"from": [{"podSelector": {}}]}]),
            json!([{"from": [system], "ports": [{"port": 9090}]}]),
            json!([{"from": [{"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": "other"}}}]}]),
            json!([{"from": [{"ipBlock": {"cidr": "198.51.100.0/24"}}]}]),
        ] {
            assert_eq!(closed(json!({}), rules.clone()), ["10.1.0.2", "10.1.0.3"], "{rules}");
        }
        assert_eq!(closed(json!({"matchLabels": {"app": "database"}}), json!([])), ["10.1.0.3"]);
    }
}
