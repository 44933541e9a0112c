//! How the servers agree that a machine is gone.
//!
//! A server votes against a node when the machine has answered no probe, and the node has missed a heartbeat meanwhile.
//! Its votes are an annotation of its own Node, which no worker can write. Each names the last heartbeat, so a vote
//! that a stopped server has left behind ends with the next one.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use api_client::{Client, Delta, Informer, Key, Patch, Selection};
use api_types::{
    ApiObject, Json as _, Str,
    coordination::Lease,
    core::{Node, NodeConditionType},
};
use serde_json::json;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};

use super::{LEASE_NAMESPACE, is_ready};
use crate::runner::View;

/// The Node has this condition only while the servers agree.
pub const MACHINE_LOST: &str = "MachineLost";
pub const VOTES: &str = "rudder.io/silent-machines";
pub const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// Only workers have it. Some get the servers' label too, for the node selector of a chart.
const WORKER_ANNOTATION: &str = "rudder.io/version";
/// With more silent machines a server casts no vote at all. The brake on evictions would not count the others.
const MAX_VOTES: usize = 100;
/// A shorter Lease brings no earlier vote, so that a short outage of the network moves no pod.
const DEFAULT_LEASE_SECONDS: i32 = 40;
/// How late a renewal may be. A kubelet renews its Lease four times in its duration.
const RENEWAL_MARGIN: Duration = Duration::from_secs(1);
/// A request that was under way when a server died may get no response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the votes of an earlier process wait for the first results of the probes.
const FIRST_PROBES: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The last heartbeat of each node.
type Votes = BTreeMap<String, String>;

fn heartbeat(node: &Node, lease: &Lease) -> String {
    let status = node.status.conditions.find(NodeConditionType::Ready).and_then(|ready| ready.last_heartbeat_time);
    let times = [lease.spec.renew_time.map(|time| time.to_json()), status.map(|time| time.to_json())];
    times.iter().flatten().filter_map(|time| time.as_str()).collect::<Vec<_>>().join(" ")
}

fn votes_of(node: &Node) -> Votes {
    let text = node.annotation(VOTES).filter(|_| node.label(SERVER_LABEL).is_some());
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

#[inline(never)]
fn by_vote(node: &Node) -> Vec<Str> {
    votes_of(node).into_keys().map(Str::from).collect()
}

fn servers(node: &Node) -> Vec<Str> {
    Vec::from_iter(
        node.label(SERVER_LABEL).filter(|_| node.annotation(WORKER_ANNOTATION).is_none()).map(|_| SERVER_LABEL.into()),
    )
}

/// The nodes that a change of a server's votes concerns.
pub fn accused(delta: &Delta<Node>) -> Vec<Key> {
    let [old, new] = [&delta.old, &delta.new].map(|node| node.as_deref().map(votes_of).unwrap_or_default());
    if old == new {
        Vec::new()
    } else {
        old.into_keys().chain(new.into_keys()).map(|name| Key::new("", name)).collect()
    }
}

/// Whether any server votes against the node, for whichever heartbeat.
pub fn has_votes_against(node: &Node, view: &View) -> bool {
    view.count_by_index(by_vote, node.name()) > 0
}

/// The Ready servers whose vote names the node's present heartbeat.
fn accusers(node: &Node, lease: Option<&Lease>, view: &View) -> Vec<Arc<Node>> {
    let mut servers = view.by_index(by_vote, node.name());
    servers.retain(|server| {
        is_ready(server) && lease.is_some_and(|it| votes_of(server).get(node.name()) == Some(&heartbeat(node, it)))
    });
    servers
}

/// Returns the names of the servers that agree that the node's machine is gone, or none. Every Ready server must
/// agree, apart from those that have fallen silent themselves.
pub fn witnesses(node: &Node, lease: Option<&Lease>, view: &View) -> Vec<String> {
    let against = accusers(node, lease, view);
    let dissents = |server: &Arc<Node>| {
        let lease = view.get::<Lease>(LEASE_NAMESPACE, server.name());
        is_ready(server)
            && server.name() != node.name()
            && !against.iter().any(|accuser| accuser.name() == server.name())
            && accusers(server, lease.as_deref(), view).is_empty()
    };
    if against.is_empty() || view.by_index(servers, SERVER_LABEL).iter().any(dissents) {
        return Vec::new();
    }
    let mut names = Vec::from_iter(against.iter().map(|server| server.name().to_owned()));
    names.sort_unstable();
    names
}

/// What a server has seen of one silent machine.
struct Suspect {
    heartbeat: Option<String>,
    /// When its heartbeat is read next. `None` once it has missed one.
    due: Option<Instant>,
}

impl Suspect {
    async fn check(&mut self, client: &Client, name: &str) {
        let read = async {
            tokio::try_join!(client.api::<Node>().get("", name), client.api::<Lease>().get(LEASE_NAMESPACE, name))
        };
        let response = timeout(REQUEST_TIMEOUT, read).await;
        let period = |seconds: i32| {
            Duration::from_secs(seconds.max(DEFAULT_LEASE_SECONDS).unsigned_abs().into()) / 4 + RENEWAL_MARGIN
        };
        let pause = match response {
            Ok(Ok((node, lease))) => {
                let heartbeat = Some(heartbeat(&node, &lease));
                let is_new = std::mem::replace(&mut self.heartbeat, heartbeat) != self.heartbeat;
                is_new.then(|| period(lease.spec.lease_duration_seconds.unwrap_or(DEFAULT_LEASE_SECONDS)))
            }
            Ok(Err(error)) if error.is_not_found() => Some(period(DEFAULT_LEASE_SECONDS)),
            _ => Some(RETRY_DELAY),
        };
        self.due = pause.map(|pause| Instant::now() + pause);
    }
}

/// Keeps the votes of the server `own` on its Node. `silent` has the nodes whose machines do not answer it now.
///
/// The client must be allowed to read Nodes and their Leases, and to patch that Node.
pub async fn report(client: Client, own: &str, mut silent: watch::Receiver<BTreeSet<String>>) -> Infallible {
    let nodes = Informer::<Node>::start(client.clone(), Selection::all().fields(format!("metadata.name={own}")));
    let mut changes = nodes.subscribe();
    nodes.synced().await;
    let earlier = nodes.get("", own).map(|node| votes_of(&node)).unwrap_or_default();
    if !earlier.is_empty() {
        let _ = timeout(FIRST_PROBES, silent.wait_for(|names| !names.is_empty())).await;
    }
    let suspect = |(name, heartbeat)| (name, Suspect { heartbeat: Some(heartbeat), due: None });
    let mut suspects: BTreeMap<String, Suspect> = earlier.into_iter().map(suspect).collect();
    loop {
        let mut names = silent.borrow_and_update().clone();
        if names.len() > MAX_VOTES {
            names.clear();
        }
        suspects.retain(|name, _| names.contains(name));
        for name in names {
            suspects.entry(name).or_insert(Suspect { heartbeat: None, due: Some(Instant::now()) });
        }
        let due = suspects.iter_mut().filter(|(_, suspect)| suspect.due.is_some_and(|due| due <= Instant::now()));
        futures::future::join_all(due.map(|(name, suspect)| suspect.check(&client, name))).await;
        if silent.has_changed().unwrap_or(false) {
            continue;
        }
        let missed = suspects.iter().filter(|(_, suspect)| suspect.due.is_none());
        let votes: Votes = missed.filter_map(|(name, it)| Some((name.clone(), it.heartbeat.clone()?))).collect();
        let mut next = suspects.values().filter_map(|suspect| suspect.due).min();
        let wanted = (!votes.is_empty()).then(|| json!(votes).to_string());
        if nodes.get("", own).is_some_and(|node| node.annotation(VOTES) != wanted.as_deref()) {
            let patch = Patch::Merge(json!({"metadata": {"annotations": {VOTES: wanted}}}));
            if !matches!(timeout(REQUEST_TIMEOUT, client.api::<Node>().patch("", own, &patch)).await, Ok(Ok(_))) {
                next = Some(Instant::now() + RETRY_DELAY);
            }
        }
        tokio::select! {
            Ok(()) = silent.changed() => {}
            _ = changes.recv() => {}
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RENEWED: &str = "2026-01-01T00:00:00.000000Z";

    /// Each node is a name, whether it is Ready, and those that it votes against. Names with `s` are servers, and a vote
    /// with `!` is for an earlier heartbeat.
    fn witnesses_against(name: &str, nodes: &[(&str, bool, &[&str])]) -> String {
        let mut view = View::fixed();
        for (name, is_ready, against) in nodes {
            let vote = |name: &&str| (name.replace('!', ""), if name.contains('!') { "earlier" } else { RENEWED });
            let votes = json!(BTreeMap::from_iter(against.iter().map(vote))).to_string();
            let labels = if name.starts_with('s') { json!({SERVER_LABEL: ""}) } else { json!({}) };
            let ready = json!({"type": "Ready", "status": if *is_ready { "True" } else { "Unknown" }});
            let metadata = json!({"name": name, "labels": labels, "annotations": {VOTES: votes}});
            let lease =
                json!({"metadata": {"namespace": LEASE_NAMESPACE, "name": name}, "spec": {"renewTime": RENEWED}});
            view = view
                .with(Node::from_json(&json!({"metadata": metadata, "status": {"conditions": [ready]}})).unwrap())
                .with(Lease::from_json(&lease).unwrap());
        }
        let lease = view.get::<Lease>(LEASE_NAMESPACE, name);
        witnesses(&view.get::<Node>("", name).unwrap(), lease.as_deref(), &view).join(" ")
    }

    #[test]
    fn every_server_that_is_there_must_agree() {
        let of_worker = |s1, s2, s3| {
            witnesses_against("w", &[("s1", true, s1), ("s2", true, s2), ("s3", true, s3), ("w", true, &[])])
        };
        assert_eq!(of_worker(&["w"], &["w"], &["w"]), "s1 s2 s3");
        assert_eq!(of_worker(&["w"], &["w"], &[]), "");
        assert_eq!(of_worker(&["w"], &["w"], &["w!"]), "");
        assert_eq!(of_worker(&["w", "s3"], &["w", "s3"], &[]), "s1 s2");
        assert_eq!(of_worker(&["w", "s3!"], &["w", "s3!"], &[]), "");
        assert_eq!(witnesses_against("s2", &[("s1", true, &["s2"]), ("s2", true, &[]), ("s3", false, &[])]), "s1");
    }

    #[test]
    fn workers_and_unready_servers_have_no_vote() {
        assert_eq!(witnesses_against("w", &[("s1", false, &["w"]), ("w", true, &[]), ("x", true, &["w"])]), "");
        let nodes: [(_, _, &[_]); 4] =
            [("s1", true, &["w"]), ("s2", true, &[]), ("w", true, &[]), ("x", true, &["s2"])];
        assert_eq!(witnesses_against("w", &nodes), "");
    }
}
