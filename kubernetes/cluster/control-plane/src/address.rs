//! A server keeps its recorded address while the machine has it: other servers, workers and clients know it by that.

use std::{net::IpAddr, time::Duration};

use cluster_config::{options::NodeOptions, ranges::Ranges};
use host::families::HasFamily as _;
use node_agent::node::Node;

use crate::membership::state::State;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Returns once a start would open the peer port at another address, as when the network comes up after the server.
pub async fn changed_while_waiting(options: &NodeOptions, state: State) -> IpAddr {
    let ranges = state.ranges.and_then(|ranges| ranges.parse::<Ranges>().ok());
    let Some((peer, ranges)) = state.peer.zip(ranges) else { return std::future::pending().await };
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    loop {
        checks.tick().await;
        match options.address(ranges.primary_family(), &ranges) {
            Ok(address) if address != peer.ip() => return address,
            _ => {}
        }
    }
}

/// Returns once the running node has to move. A default route that appears on another interface is no reason.
pub async fn changed_while_serving(options: &NodeOptions, node: &Node) -> IpAddr {
    loop {
        let new = node.address_changed().await;
        if options.kept_address(new.family()) != Some(node.address) {
            return new;
        }
    }
}
