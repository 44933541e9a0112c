//! Connections from this machine to a closed port of pods on other nodes. No data is sent.

use std::{io::ErrorKind, net::IpAddr};

use api_client::{Client, Selection, resource::POD_NETWORKS};
use api_types::{
    ApiObject as _, Json as _,
    core::{Pod, PodPhase},
    networking::NetworkPolicy,
};
use futures::future::join_all;
use network::policies::Direction;
use tokio::{net::TcpStream, time::timeout};

use super::{ANSWER_TIMEOUT, Outcome, setup::Setup, wait};
use crate::{
    findings::{Finding, count, some_of},
    status::cluster::Health,
};

const NODES_MAX: usize = 16;
/// One pod may have a firewall of its own.
const PODS_PER_NODE: usize = 3;
/// Nothing is expected to listen here, so the pod's kernel answers.
const CLOSED_PORT: u16 = 1;

pub fn check(setup: &Setup) -> anyhow::Result<Outcome> {
    let Some(cluster) = setup.cluster.as_ref().filter(|_| setup.process.is_some()) else {
        return Ok(Outcome::skipped("rudder does not run"));
    };
    let server = cluster.servers.iter().find(|server| server.status == Health::Ready);
    let (Some(client), Some(Ok(nodes))) = (server.and_then(|server| server.client.as_ref()), &cluster.nodes) else {
        return Ok(Outcome::skipped("no server lists the nodes"));
    };
    let others = nodes.items.iter().filter(|node| node.is_ready && node.name != setup.name);
    let others: Vec<&str> = others.map(|node| node.name.as_str()).collect();
    if others.is_empty() {
        return Ok(Outcome::skipped("no other node is Ready"));
    }
    let policies = wait(client.api::<NetworkPolicy>().list(&Selection::all()))?;
    let outcomes = wait(join_all(others.iter().take(NODES_MAX).map(|node| is_reached(client, node, &policies))));
    let mut reached = 0;
    let mut lost = Vec::<&str>::new();
    for (node, outcome) in others.iter().zip(outcomes) {
        match outcome? {
            Some(true) => reached += 1,
            Some(false) => lost.push(*node),
            None => {}
        }
    }
    if reached == 0 && lost.is_empty() {
        return Ok(Outcome::skipped("the other nodes have no pod that is open to this one"));
    }
    let finding = (!lost.is_empty()).then(|| {
        Finding::warning(
            format!("pods on {} do not answer this machine", some_of(&lost)),
            "unless those pods have firewalls of their own, run `rudder doctor` there. If the network drops packets \
             with pods' addresses, as most clouds do, start Rudder with --vxlan, and allow 8472/udp between the nodes",
        )
    });
    let summary = format!("pods on {reached} of {} answer", count(others.len(), "other node"));
    Ok(Outcome::new(summary, Vec::from_iter(finding)))
}

/// `None` if the node has no pod that this machine may reach.
async fn is_reached(client: &Client, node: &str, policies: &[NetworkPolicy]) -> anyhow::Result<Option<bool>> {
    // A worker may read no more than this of other nodes' pods.
    let listed = client.list(&POD_NETWORKS, &Selection::all().fields(format!("spec.nodeName={node}"))).await?;
    let mut attempts = Vec::new();
    for item in &listed.items {
        let pod = Pod::from_json(item)?;
        let runs = pod.status.phase == PodPhase::Running && !pod.is_deleted() && !pod.spec.host_network;
        let isolates =
            |policy: &NetworkPolicy| policy.namespace() == pod.namespace() && Direction::Ingress.isolates(policy, &pod);
        if runs && attempts.len() < PODS_PER_NODE && !policies.iter().any(isolates) {
            attempts.extend(pod.status.pod_ip.addr().map(answers));
        }
    }
    let answered = join_all(attempts).await;
    Ok((!answered.is_empty()).then(|| answered.contains(&true)))
}

async fn answers(address: IpAddr) -> bool {
    match timeout(ANSWER_TIMEOUT, TcpStream::connect((address, CLOSED_PORT))).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}
