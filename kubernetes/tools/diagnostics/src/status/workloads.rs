//! What runs in the cluster: the survey of `rudder why`, and a query to this node's DNS server.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use api_client::Client;
use api_types::{
    ApiObject as _,
    core::{Event, Service},
};
use explain::{RootCause, Scope, Survey};
use serde::Serialize;
use tokio::{net::UdpSocket, time::timeout};

use super::{
    checks::{self, Check, Checks},
    cluster::{Cluster, Health},
    machine::{Machine, Role},
    nodes::Nodes,
    space::Measured,
};
use crate::findings::Finding;

const CAUSES_MAX: usize = 3;
/// The survey reads many lists, and waits for connections that may hang.
const SURVEY_TIMEOUT_FACTOR: u32 = 20;
const SURVEY_TIMEOUT_MIN: Duration = Duration::from_secs(30);
/// Other parts of the report have these.
const LEFT_OUT: [&str; 5] = ["ClaimWaitsForData", "DiskFull", "NodeNotReady", "NodePartFailing", "NodePressure"];
/// Faults of the cluster itself. Only these change the exit code: a tenant must not be able to fail a monitor.
const OF_CLUSTER: [&str; 4] = ["KubeletUnreachable", "ManifestRefused", "PodNetwork", "PodRangeFull"];
const DNS_TRIES: usize = 3;
const DNS_TIMEOUT: Duration = Duration::from_secs(1);

/// This part has no effect on the report's result.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Workloads {
    /// The number of root causes in the cluster's objects.
    pub total: usize,
    /// The first of them.
    pub problems: Vec<Finding>,
    pub checked: Vec<String>,
    pub not_checked: Vec<String>,
    /// The parts of the pod network that no connection has tested.
    pub not_tried: Vec<String>,
}

/// Adds the faults of the cluster itself to `checks`.
pub(super) async fn check(
    cluster: &Cluster,
    machine: &Machine,
    limit: Duration,
    checks: &mut Checks,
) -> Option<Workloads> {
    let ready = cluster.servers.iter().filter(|server| server.status == Health::Ready).max_by_key(|it| it.is_own);
    let client = ready?.client.as_ref()?;
    if cluster.store.as_ref().is_some_and(|store| !store.has_quorum) {
        return None;
    }
    let mut workloads = Workloads::default();
    let nodes = cluster.nodes.as_ref().and_then(|nodes| nodes.as_ref().ok());
    let is_ready = nodes.is_some_and(|nodes| nodes.items.iter().any(|node| node.name == machine.name && node.is_ready));
    if is_ready
        && machine.process.is_some()
        && checks.covers(checks::Scope::Server)
        && let Some(address) = dns_address(client, limit).await
    {
        match ask_dns(address).await {
            Ok(()) => workloads.checked.push("a query to this node's DNS server".to_owned()),
            Err(error) => {
                let finding = Finding::warning(
                    format!("the cluster's DNS server at {address} does not answer on this node: {error}"),
                    "`rudder doctor` checks the firewall, and `journalctl -u rudder` shows why it does not listen",
                );
                checks.add(Check::DNS, "", "", finding);
            }
        }
        checks.complete(Check::DNS);
    }
    if !checks.covers(checks::Scope::Cluster) {
        return None;
    }
    if machine.role == Role::Worker {
        workloads.checked.push("no workloads, which a worker may not read".to_owned());
        workloads.not_tried.push("the pod network, which `rudder doctor` tries from here".to_owned());
        return Some(workloads);
    }
    let measured = async { Some(Measured::read(client, nodes?, limit).await) };
    let (measured, ()) = tokio::join!(measured, check_objects(client, machine, nodes, limit, &mut workloads, checks));
    if let Some((measured, nodes)) = measured.zip(nodes) {
        workloads.not_tried.extend(measured.not_tried(nodes));
        measured.check(checks);
    }
    Some(workloads)
}

async fn check_objects(
    client: &Client,
    machine: &Machine,
    nodes: Option<&Nodes>,
    limit: Duration,
    workloads: &mut Workloads,
    checks: &mut Checks,
) {
    #[cfg(feature = "embedded-store")]
    let (waiting, is_in_time) = {
        let began = std::time::Instant::now();
        (super::volumes::waiting(client, limit).await, began.elapsed() < limit)
    };
    let survey = survey(client, machine, limit, checks).await;
    // `waiting` does not tell of a list that has failed, but the survey reads the same ones.
    #[cfg(feature = "embedded-store")]
    {
        let is_complete = is_in_time && survey.as_ref().is_ok_and(|survey| survey.not_checked.is_empty());
        super::volume_problems::add(checks, Check::VOLUMES, waiting, is_complete);
    }
    let survey = match survey {
        Ok(survey) => survey,
        Err(cause) => return workloads.not_checked.push(format!("workloads: {cause}")),
    };
    if let Some(nodes) = nodes {
        add_problems(&survey, nodes, checks);
    }
    let mut causes = survey.causes;
    causes.retain(|cause| !LEFT_OUT.contains(&cause.reason));
    let (of_cluster, mut others): (Vec<RootCause>, Vec<RootCause>) =
        causes.into_iter().partition(|cause| OF_CLUSTER.contains(&cause.reason));
    checks.findings.extend(of_cluster.iter().take(CAUSES_MAX).map(finding));
    others.sort_by_key(|cause| cause.reason != "WebhookDown");
    workloads.total = others.len();
    workloads.problems = others.iter().take(CAUSES_MAX).map(finding).collect();
    workloads.checked.extend(survey.checked);
    workloads.not_checked = survey.not_checked;
    workloads.not_tried = survey.not_tried;
    workloads.not_tried.retain(|what| what.starts_with("the pod network") || what.starts_with("connections"));
}

async fn survey(client: &Client, machine: &Machine, limit: Duration, checks: &mut Checks) -> Result<Survey, String> {
    if machine.state.external.is_some()
        && let Some(error) = events_error(client, limit).await
    {
        let finding = Finding::warning(
            format!("Events cannot be read: {error}"),
            "if `etcd-servers-overrides` gives them a store of their own, start that store or correct its URLs",
        );
        checks.add(Check::EVENTS, "", "", finding);
        return Err("their Events cannot be read".to_owned());
    }
    checks.complete(Check::EVENTS);
    let scope = Scope::default().as_overview();
    let limit = (limit * SURVEY_TIMEOUT_FACTOR).max(SURVEY_TIMEOUT_MIN);
    let survey = timeout(limit, explain::survey(client, &scope)).await;
    survey.map_err(|_| format!("no result within {limit:?}"))?.map_err(|error| error.to_string())
}

/// Each fault of the cluster itself is one of a node.
fn add_problems(survey: &Survey, nodes: &Nodes, checks: &mut Checks) {
    for cause in survey.causes.iter().filter(|cause| OF_CLUSTER.contains(&cause.reason)) {
        let node = &cause.object.name;
        let (check, finding) = match cause.reason {
            "PodNetwork" => (Check::POD_NETWORK, finding(cause)),
            // The cause may quote the manifest, which may be that of a Secret.
            "ManifestRefused" => {
                let message = format!("a manifest is not applied on the server {node}");
                (Check::SURVEY, Finding::warning(message, "`rudder status` shows the file and the cause"))
            }
            _ => (Check::SURVEY, finding(cause)),
        };
        checks.add_problem(check, node, cause.reason, finding);
    }
    let has_not_tried = |start: &str| survey.not_tried.iter().any(|what| what.starts_with(start));
    if !survey.not_checked.is_empty() || has_not_tried("connections to kubelets") {
        return;
    }
    let not_ready = nodes.items.iter().filter(|node| !node.is_ready);
    checks.complete_except(Check::SURVEY, not_ready.map(|node| &node.name));
    // A broken link is tried only while both of its ends answer.
    let all_answer =
        nodes.ready == nodes.total && survey.causes.iter().all(|cause| cause.reason != "KubeletUnreachable");
    if all_answer && !has_not_tried("the pod network (") && !has_not_tried("the pod network between") {
        let without_pod = survey.not_tried.iter().find_map(|what| what.strip_prefix("the pod network of "));
        let words = Vec::from_iter(without_pod.unwrap_or_default().split([' ', ',']));
        // A long list ends with "and 5 more".
        if !words.contains(&"more") {
            checks.complete_except(Check::POD_NETWORK, words);
        }
    }
}

fn finding(cause: &RootCause) -> Finding {
    let cure = if cause.next_step.is_empty() { "`rudder why` shows the details" } else { &cause.next_step };
    Finding::warning(format!("{}: {}", cause.object, cause.cause), cure)
}

/// Events may have an external store of their own, which the API server's health checks leave out.
async fn events_error(client: &Client, limit: Duration) -> Option<String> {
    match timeout(limit, client.api::<Event>().get("default", "rudder-status")).await {
        Ok(Err(error)) if !error.is_not_found() => Some(error.to_string()),
        Ok(_) => None,
        Err(_) => Some(format!("no response within {limit:?}")),
    }
}

/// `None` if another DNS server replaces the built-in one.
async fn dns_address(client: &Client, limit: Duration) -> Option<IpAddr> {
    let service = timeout(limit, client.api::<Service>().get("kube-system", "kube-dns")).await.ok()?.ok()?;
    let is_built_in = service.label("service.kubernetes.io/service-proxy-name") == Some("rudder-dns");
    service.spec.cluster_ip.addr().filter(|_| is_built_in)
}

async fn ask_dns(address: IpAddr) -> anyhow::Result<()> {
    let any = if address.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { IpAddr::from(Ipv6Addr::UNSPECIFIED) };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect((address, 53)).await?;
    let query = reverse_query(address);
    let mut answer = [0; 512];
    for _ in 0..DNS_TRIES {
        socket.send(&query).await?;
        if let Ok(received) = timeout(DNS_TIMEOUT, socket.recv(&mut answer)).await {
            received?;
            return Ok(());
        }
    }
    anyhow::bail!("{DNS_TRIES} queries got no answer")
}

/// Asks for the name of an address. The server knows its own in any cluster domain, and asks no other server.
fn reverse_query(address: IpAddr) -> Vec<u8> {
    const HEADER: [u8; 12] = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    /// The root label, the type PTR and the class IN.
    const END: [u8; 5] = [0, 0, 12, 0, 1];
    let name = match address {
        IpAddr::V4(address) => format!("{}.in-addr.arpa", Ipv4Addr::from(address.to_bits().swap_bytes())),
        IpAddr::V6(address) => {
            let digits: Vec<String> = format!("{:032x}", address.to_bits()).chars().rev().map(String::from).collect();
            format!("{}.ip6.arpa", digits.join("."))
        }
    };
    let labels = name.split('.').flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
    HEADER.into_iter().chain(labels).chain(END).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_query_names_the_address_in_reverse() {
        let query = reverse_query("10.96.0.2".parse().unwrap());
        assert_eq!(&query[12..], b"\x012\x010\x0296\x0210\x07in-addr\x04arpa\0\0\x0c\0\x01");
        assert!(reverse_query("fd00::a".parse().unwrap()).ends_with(b"\x01d\x01f\x03ip6\x04arpa\0\0\x0c\0\x01"));
    }
}
