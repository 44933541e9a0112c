//! Asks the store and every server at once, and then a ready server for the nodes.

use std::{net::SocketAddr, time::Duration};

use api_client::Client;
use control_plane::membership::{peer, protocol};
use futures::future::join_all;
use http::Method;
use serde::Serialize;
use tokio::time::timeout;

use super::{
    checks::{Check, Checks},
    machine::{Machine, Role},
    nodes::Nodes,
    store::{Embedded, Store},
};
use crate::findings::{Finding, Severity, some_of};

/// Listing thousands of nodes takes longer than a probe.
const LIST_TIMEOUT_FACTOR: u32 = 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub enum Health {
    Ready,
    /// It answers, but fails `/readyz`.
    NotReady,
    /// This server runs, and has not opened its API server's port yet.
    Waiting,
    #[default]
    Unreachable,
    /// This server does not run.
    Stopped,
}

#[derive(Default, Serialize)]
pub struct Server {
    pub name: Option<String>,
    pub url: Option<String>,
    /// Of its member in the embedded store: `leader`, `voter` or `learner`.
    pub role: Option<&'static str>,
    pub status: Health,
    pub version: Option<String>,
    /// Why it is not ready.
    pub error: Option<String>,
    /// Its components that have stopped making progress. They do not fail `/readyz`: the API server still works.
    pub stalled: Vec<String>,
    #[serde(skip)]
    pub is_own: bool,
    /// Whether it belongs to a second cluster with this one's keys.
    #[serde(skip)]
    pub is_rival: bool,
    /// Its store's peer port.
    #[serde(skip)]
    pub peer: Option<SocketAddr>,
    #[serde(skip)]
    pub client: Option<Client>,
}

impl Server {
    pub fn label(&self) -> &str {
        self.name.as_deref().or(self.url.as_deref()).unwrap_or_default()
    }

    fn stall(&self) -> Option<Finding> {
        let stalled: Vec<&str> = self.stalled.iter().map(String::as_str).collect();
        (!stalled.is_empty()).then(|| {
            let message = format!("no progress on the server {}: {}", self.label(), some_of(&stalled));
            Finding::error(message, "`journalctl -u rudder` on that server shows what each is stuck in")
        })
    }

    async fn probe(&mut self, machine: &Machine, limit: Duration) {
        if self.is_own && machine.process.is_none() {
            self.status = Health::Stopped;
            return;
        }
        let client = match self.url.as_deref().map(|url| machine.client(url)) {
            Some(Ok(client)) => client,
            Some(Err(error)) => return self.error = Some(error.to_string()),
            None => return self.error = Some("its join has not finished".into()),
        };
        let status_path = format!("{}status", protocol::PREFIX);
        let (ready, status) = tokio::join!(
            timeout(limit, client.request_bytes(Method::GET, "/readyz", None)),
            timeout(limit, client.request_bytes(Method::POST, &status_path, None)),
        );
        let status = status.ok().and_then(|json| serde_json::from_slice::<protocol::Status>(&json.ok()?).ok());
        if let Some(status) = status {
            self.is_rival = machine.role == Role::Server && !self.is_own && !status.is_peer_of(&machine.state);
            (self.version, self.stalled) = (Some(status.version), status.stalled);
        }
        (self.status, self.error) = match ready {
            Ok(Ok(_)) => (Health::Ready, None),
            Ok(Err(error)) if error.code().is_some() => (Health::NotReady, Some(failed_checks(&error.to_string()))),
            Ok(Err(error)) => (Health::Unreachable, Some(anyhow::Error::from(error).root_cause().to_string())),
            Err(_) if self.version.is_some() => (Health::NotReady, Some(format!("/readyz takes more than {limit:?}"))),
            Err(_) => (Health::Unreachable, Some(format!("no answer within {limit:?}"))),
        };
        self.client = Some(client);
    }
}

/// `/readyz` answers with a line for each check.
fn failed_checks(answer: &str) -> String {
    let failed: Vec<&str> = answer.lines().filter_map(|line| line.strip_prefix("[-]")?.split(' ').next()).collect();
    if failed.is_empty() { answer.to_owned() } else { format!("/readyz fails {}", some_of(&failed)) }
}

pub struct Cluster {
    pub servers: Vec<Server>,
    /// The Nodes that have a server's role, and are no members.
    former: Vec<Server>,
    /// `None` on a worker, and while the embedded store does not answer.
    pub store: Option<Store>,
    /// `None` if no server is ready.
    pub nodes: Option<Result<Nodes, String>>,
}

impl Cluster {
    pub async fn read(machine: &Machine, limit: Duration) -> Self {
        let embedded = Embedded::read(machine, limit).await;
        let recorded = embedded.as_ref().map(|store| store.servers(machine));
        // A server that starts for the first time has not written its record yet.
        let recorded = recorded.filter(|servers| servers.iter().any(|server| server.is_own));
        let mut servers = recorded.unwrap_or_else(|| remembered(machine));
        let store = async {
            match &embedded {
                Some(embedded) => Some(embedded.summary().await),
                None => Store::external(machine, limit).await,
            }
        };
        let probes = join_all(servers.iter_mut().map(|server| server.probe(machine, limit)));
        let (store, _) = tokio::join!(store, probes);
        for own in servers.iter_mut().filter(|server| server.is_own && server.status == Health::Unreachable) {
            own.status = if embedded.is_some() { Health::Waiting } else { Health::Unreachable };
        }
        let ready = servers.iter().filter(|server| server.status == Health::Ready).max_by_key(|server| server.is_own);
        let nodes = match ready.and_then(|server| server.client.as_ref()) {
            Some(client) => Some(Nodes::list(client, limit * LIST_TIMEOUT_FACTOR).await),
            None => None,
        };
        let mut former = Vec::new();
        if let Some(Ok(nodes)) = &nodes {
            name_servers(&mut servers, nodes, machine.role);
            former = former_servers(&servers, nodes);
            join_all(former.iter_mut().map(|server| server.probe(machine, limit))).await;
        }
        Self { servers, former, store, nodes }
    }

    fn split(&self) -> Option<Finding> {
        let ready = self.servers.iter().chain(&self.former).filter(|server| server.status == Health::Ready);
        let (rivals, peers): (Vec<&Server>, Vec<&Server>) = ready.partition(|server| server.is_rival);
        let rivals: Vec<&str> = rivals.into_iter().map(Server::label).collect();
        (!rivals.is_empty() && !peers.is_empty()).then(|| {
            Finding::error(
                format!("two clusters run with the same keys: this one, and that of {}", some_of(&rivals)),
                "each has writes that the other lacks. Stop all servers of the one that you give up, run `rudder \
                 reset` on each, and join them again",
            )
        })
    }

    pub(super) fn check(&self, machine: &Machine, checks: &mut Checks) {
        if let Some(store) = &self.store {
            store.check(&self.servers, checks);
        }
        let has_lost_quorum = self.store.as_ref().is_some_and(|store| !store.has_quorum);
        let is_served = self.servers.iter().any(|server| server.status == Health::Ready);
        if let Some(finding) = self.split() {
            checks.add(Check::SERVERS, "", "split", finding);
        }
        for server in &self.servers {
            if let Some(finding) = server.stall() {
                checks.add(Check::STALLS, server.label(), "", finding);
            }
        }
        for server in &self.servers {
            let name = server.label();
            let cause = server.error.as_deref().unwrap_or_default();
            let severity = Severity::error_if(server.is_own || !is_served && !has_lost_quorum);
            let (message, cure) = match server.status {
                Health::Ready | Health::Stopped => continue,
                Health::NotReady | Health::Waiting if has_lost_quorum => continue,
                Health::NotReady | Health::Waiting => (
                    format!("the server {name} is not ready: {cause}"),
                    "if that lasts, `journalctl -u rudder` and `rudder status` on that server show why".to_owned(),
                ),
                Health::Unreachable if server.is_own => (
                    format!("rudder runs, but its API server does not answer: {cause}"),
                    "it may still be starting; `journalctl -u rudder` shows what it waits for".to_owned(),
                ),
                Health::Unreachable if !is_served => (
                    format!("the server {name} is unreachable: {cause}"),
                    "start it, or run `rudder doctor` there and here".to_owned(),
                ),
                Health::Unreachable => (
                    format!("the server {name} is unreachable: {cause}"),
                    "start it, or run `rudder doctor` there and here. If it is lost for good, run `rudder member \
                     remove` on another server"
                        .to_owned(),
                ),
            };
            checks.add(Check::SERVERS, name, "", Finding::new(severity, message, cure));
        }
        if self.servers.is_empty() {
            let path = machine.data_dir.node_conf();
            let message = format!("{} is unusable", path.display());
            checks.findings.push(Finding::error(message, "join again with a new token"));
        }
        match &self.nodes {
            Some(Ok(nodes)) => nodes.check(machine, checks),
            Some(Err(error)) => {
                let cure = match error.contains("forbidden") {
                    true => "restore the role or binding that gives this machine's credentials that permission",
                    false => "try a longer --timeout, or `kubectl get nodes`",
                };
                let finding = Finding::warning(format!("the nodes could not be listed: {error}"), cure);
                checks.add(Check::NODES, "", "list", finding);
            }
            None => {}
        }
        // Otherwise some servers, or their names, may be unknown.
        if self.store.as_ref().is_some_and(|store| store.has_quorum) && matches!(self.nodes, Some(Ok(_))) {
            checks.complete(Check::SERVERS);
            let silent = self.servers.iter().filter(|server| server.version.is_none());
            checks.complete_except(Check::STALLS, silent.map(Server::label));
        }
    }
}

/// The servers that the data directory names.
fn remembered(machine: &Machine) -> Vec<Server> {
    let own = || Server { name: Some(machine.name.clone()), url: machine.own_url(), is_own: true, ..Server::default() };
    let others = machine.other_urls().into_iter().map(|url| Server { url: Some(url), ..Server::default() });
    (machine.role == Role::Server).then(own).into_iter().chain(others).collect()
}

/// A recovered or restored server knows its predecessors only by their Nodes.
fn former_servers(servers: &[Server], nodes: &Nodes) -> Vec<Server> {
    let own = servers.iter().find(|server| server.is_own).and_then(|own| peer::address(own.url.as_deref()?));
    let is_member = |name: &str| servers.iter().any(|server| server.label() == name);
    let former = nodes.items.iter().filter(|node| node.is_control_plane && !is_member(&node.name));
    let former = former.filter_map(|node| {
        let url = peer::url(SocketAddr::new(*node.addresses.first()?, own?.port()));
        Some(Server { name: Some(node.name.clone()), url: Some(url), ..Server::default() })
    });
    former.collect()
}

/// Names the servers after their Nodes. A worker also remembers former servers and load balancers, which are left out.
fn name_servers(servers: &mut Vec<Server>, nodes: &Nodes, role: Role) {
    for server in servers.iter_mut().filter(|server| server.name.is_none()) {
        let node = server.url.as_deref().and_then(peer::address).and_then(|address| nodes.at(address.ip()));
        let node = node.filter(|node| node.is_control_plane || server.status != Health::Unreachable);
        server.name = node.map(|node| node.name.clone());
    }
    if role == Role::Worker && servers.iter().any(|server| server.name.is_some() && server.status == Health::Ready) {
        servers.retain(|server| server.name.is_some());
    }
    servers.sort_by(|one, other| one.label().cmp(other.label()));
}
