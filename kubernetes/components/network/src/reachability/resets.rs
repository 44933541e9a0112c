//! Ends the TCP connections that lead from or through this node to the endpoints of a lost machine.
//!
//! A client that waits for a response sends nothing, so it would never notice that its conntrack entry is gone, and it
//! accepts only a reset with the right sequence number. So the entry gets a mark, for which a rule answers with a reset,
//! and the client gets a tickle.

use std::{
    collections::{BTreeSet, HashSet},
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use api_client::{Client, Informer};
use api_types::{
    core::Node,
    discovery::{Endpoint, EndpointSlice},
};
use tokio::{sync::watch, time::sleep};

use super::{
    Machines,
    endpoints::{avoid, has_endpoint_on, is_on},
    peers::may_have,
};
use crate::{
    Error,
    kernel::{
        CONNECTION_MARK, Commands, Family, Hook, Protocol, Rule, Table,
        conntrack::{self, Change, Flow, TcpState},
        delete_table,
        rule::Statement,
        tickle,
    },
    objects,
    retry::Retry,
};

const TABLE: &str = "rudder-resets";
const PART: &str = "failover";
/// The second pass finds the connections that began before the proxies had dropped the endpoints.
const PASSES: usize = 2;
const PASS_INTERVAL: Duration = Duration::from_secs(1);

pub async fn remove() -> Result<(), Error> {
    delete_table(TABLE).await
}

/// The table exists only while a machine is lost, so that it costs other packets nothing.
pub async fn run(client: &Client, mut lost: watch::Receiver<Machines>) -> Infallible {
    let mut table = Table::dispensable(TABLE, PART);
    let mut episode: u8 = rand::random();
    loop {
        // This is not repeated, so its failure must not stay on record.
        Retry::new(PART).run("the table of resets is still there", table.ensure(&Commands::default())).await;
        if lost.wait_for(|machines| !machines.is_empty()).await.is_err() {
            return std::future::pending().await;
        }
        // The whole mark is compared, because other programs use any single bit. It changes, so that a connection that
        // has outlived one loss is not reset at the next.
        episode = episode.wrapping_add(1);
        let mark = 0x5200_0000 | u32::from(episode) << 16 | CONNECTION_MARK;
        reset_while_lost(client, &mut lost, &mut table, mark).await;
    }
}

async fn reset_while_lost(client: &Client, lost: &mut watch::Receiver<Machines>, table: &mut Table, mark: u32) {
    let slices = client.informer::<EndpointSlice>();
    let mut changes = slices.subscribe();
    let mut resetting = Retry::new(PART);
    let mut done = HashSet::new();
    let mut passes = 0;
    loop {
        let machines = lost.borrow_and_update().clone();
        if machines.is_empty() {
            return;
        }
        while changes.try_recv().is_some() {}
        let endpoints = abandoned(&slices, &client.informer(), &machines);
        if !endpoints.is_subset(&done) {
            passes = PASSES;
        }
        done = endpoints;
        if passes > 0 {
            let pass = reset(table, mark, Arc::new(done.clone()));
            passes -= usize::from(resetting.run("connections to a lost machine may hang", pass).await.is_some());
        }
        let slice_changed =
            async { while !changes.recv().await.states().any(|slice| has_endpoint_on(slice, &machines)) {} };
        tokio::select! {
            Ok(()) = lost.changed() => {}
            () = slice_changed => {}
            () = sleep(PASS_INTERVAL), if passes > 0 => {}
        }
    }
}

/// The endpoints on these machines that no Service relies on. A Service's last endpoints keep their connections until
/// the servers mark their pods as not ready, since a short outage of the network would not have ended them.
fn abandoned(slices: &Informer<EndpointSlice>, nodes: &Informer<Node>, machines: &Machines) -> HashSet<SocketAddr> {
    let listed = slices.list("");
    let affected = Vec::from_iter(listed.iter().filter(|slice| has_endpoint_on(slice, machines)));
    // A slice can name any node for any address, and another pod network may have given the address to a new pod.
    let is_there = |endpoint: &Endpoint| {
        let node = endpoint.node_name.as_deref().and_then(|name| nodes.get("", name));
        is_on(endpoint, machines) && node.zip(ip(endpoint)).is_some_and(|(node, ip)| may_have(&node, ip))
    };
    let mut all = HashSet::from_iter(affected.iter().flat_map(|slice| addresses(slice, is_there)));
    let endpoints = listed.iter().flat_map(|slice| &slice.endpoints);
    let elsewhere = endpoints.filter(|it| it.node_name.is_some() && !is_on(it, machines));
    let elsewhere: HashSet<IpAddr> = elsewhere.filter_map(ip).collect();
    all.retain(|address| !elsewhere.contains(&address.ip()));
    for service in BTreeSet::from_iter(affected.iter().filter_map(|slice| objects::service_key(slice))) {
        for slice in avoid(objects::service_slices(slices, &service.namespace, &service.name), machines) {
            for address in addresses(&slice, |it| is_on(it, machines) && it.conditions.serving != Some(false)) {
                all.remove(&address);
            }
        }
    }
    all
}

fn ip(endpoint: &Endpoint) -> Option<IpAddr> {
    endpoint.addresses.first()?.addr()
}

fn addresses(slice: &EndpointSlice, is_wanted: impl Fn(&Endpoint) -> bool) -> Vec<SocketAddr> {
    let ips = slice.endpoints.iter().filter(|it| is_wanted(it)).filter_map(ip);
    let ports = || slice.ports.iter().filter_map(|port| u16::try_from(port.port?).ok());
    ips.flat_map(|ip| ports().map(move |port| SocketAddr::new(ip, port))).collect()
}

async fn reset(table: &mut Table, mark: u32, endpoints: Arc<HashSet<SocketAddr>>) -> Result<(), Error> {
    table.ensure(&rules(mark)).await?;
    for family in Family::available().filter(|family| endpoints.iter().any(|it| Family::of(it.ip()) == *family)) {
        let endpoints = endpoints.clone();
        let change = move |flow: &Flow| match flow.state.filter(|_| endpoints.contains(&flow.responder))? {
            // The client repeats its SYN, which then goes to another endpoint.
            TcpState::Opening => Some(Change::Delete),
            TcpState::Open => Some(Change::Mark(mark)),
            TcpState::Closed => None,
        };
        tickle(family, &conntrack::change_flows(family, Some(Protocol::Tcp), change).await?)?;
    }
    Ok(())
}

fn rules(mark: u32) -> Commands {
    let mut commands = Commands::default();
    for family in Family::available() {
        let rule = Rule::new(family).marked(mark).original_direction().protocol(Protocol::Tcp).with(Statement::Reset);
        // They come before DNAT, because the reset for a packet from a bridge is not translated back.
        for (name, hook) in [("prerouting", Hook::Prerouting), ("output", Hook::Output)] {
            commands.base_chain(family, name, hook.filter(-120), [rule.clone()]);
        }
    }
    commands
}
