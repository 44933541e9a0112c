//! Deletes kernel state that still leads to removed endpoints: UDP conntrack entries and session affinity entries.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use host::failures::Tracker;
use tracing::warn;

use super::{port::Frontend, table::TABLE};
use crate::{
    Error,
    kernel::{
        Family, Protocol,
        conntrack::{self, Flow},
        ruleset,
    },
};

/// The endpoints to which the entries of each frontend may lead.
pub type Endpoints = BTreeMap<Frontend, BTreeSet<SocketAddr>>;

const FIRST_RETRY: Duration = Duration::from_secs(1);

/// Asks for a full sync after a deletion has failed. The deletion itself is not repeated, since its endpoints may have
/// changed by then.
pub struct Cleanup {
    /// It doubles while deletions fail, as they always do on a kernel without conntrack's netlink interface.
    pub retry_after: Option<Duration>,
    tracker: Tracker,
}

impl Default for Cleanup {
    fn default() -> Self {
        Self { retry_after: None, tracker: Tracker::new(super::PART) }
    }
}

impl Cleanup {
    pub fn after_partial_sync(&mut self, is_deleted: bool) {
        self.retry_after = self.retry_after.or((!is_deleted).then_some(FIRST_RETRY));
        self.report();
    }

    pub fn after_full_sync(&mut self, is_deleted: bool) {
        const LAST_RETRY: Duration = Duration::from_secs(3600);
        self.retry_after = (!is_deleted).then(|| self.retry_after.map_or(FIRST_RETRY, |it| LAST_RETRY.min(it * 2)));
        self.report();
    }

    fn report(&self) {
        match self.retry_after {
            Some(_) => self.tracker.failed(
                "stale conntrack or affinity entries cannot be deleted, so clients may use removed endpoints; the \
                 kernel may lack nf_conntrack_netlink",
            ),
            None => self.tracker.succeeded(),
        }
    }
}

/// Returns whether all is deleted. A failure is logged.
pub async fn delete(flows: Endpoints, sessions: Endpoints) -> bool {
    let flows = delete_flows(flows).await.inspect_err(|error| {
        warn!(%error, "cannot delete stale conntrack entries, trying again: UDP clients may use removed endpoints");
    });
    let sessions = if sessions.is_empty() { Ok(()) } else { delete_sessions(sessions).await };
    if let Err(error) = &sessions {
        warn!(%error, "cannot delete stale affinity entries, trying again: clients may use removed endpoints");
    }
    flows.is_ok() && sessions.is_ok()
}

/// Deletes the UDP flows to these frontends that do not lead to a listed endpoint. TCP connections end by themselves.
async fn delete_flows(endpoints: Endpoints) -> Result<(), Error> {
    let endpoints = Arc::new(endpoints);
    for family in Family::ALL {
        if endpoints.keys().any(|frontend| Family::of(frontend.address) == family) {
            let endpoints = endpoints.clone();
            conntrack::delete_flows(family, Some(Protocol::Udp), move |flow| is_stale_flow(flow, &endpoints)).await?;
        }
    }
    Ok(())
}

fn is_stale_flow(flow: &Flow, endpoints: &Endpoints) -> bool {
    let frontend = Frontend { address: flow.destination.ip(), protocol: Protocol::Udp, port: flow.destination.port() };
    endpoints.get(&frontend).is_some_and(|endpoints| !endpoints.contains(&flow.responder))
}

/// Deletes the affinity entries of these frontends that do not lead to a listed endpoint. Only IPv4 has such entries.
async fn delete_sessions(endpoints: Endpoints) -> Result<(), Error> {
    let is_stale = move |key: &[u8], value: &[u8]| is_stale_session(key, value, &endpoints);
    ruleset::delete_elements(Family::V4, TABLE, "affinity", is_stale).await
}

/// The key has a client, an address, a protocol and a port, and the value an address and a port, in four bytes each.
fn is_stale_session(key: &[u8], value: &[u8], endpoints: &Endpoints) -> bool {
    let (([_, address, protocol, port], []), ([endpoint, endpoint_port], [])) =
        (key.as_chunks::<4>(), value.as_chunks::<4>())
    else {
        return false;
    };
    let Some(protocol) = Protocol::ALL.into_iter().find(|known| *known as u8 == protocol[0]) else { return false };
    let number = |field: &[u8; 4]| u16::from_be_bytes([field[0], field[1]]);
    let frontend = Frontend { address: IpAddr::from(*address), protocol, port: number(port) };
    let endpoint = SocketAddr::from((*endpoint, number(endpoint_port)));
    endpoints.get(&frontend).is_some_and(|endpoints| !endpoints.contains(&endpoint))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(protocol: Protocol) -> Endpoints {
        let frontend = Frontend { address: "10.96.0.10".parse().unwrap(), protocol, port: 53 };
        BTreeMap::from([(frontend, ["10.1.0.5:5353".parse().unwrap()].into())])
    }

    #[test]
    fn flows_to_removed_endpoints_and_untranslated_flows_are_stale() {
        let is_stale = |destination: &str, responder: &str| {
            let [source, destination, responder] =
                ["10.1.0.9:4000", destination, responder].map(|address| address.parse().unwrap());
            is_stale_flow(&Flow { source, destination, responder, state: None }, &endpoints(Protocol::Udp))
        };
        assert!(!is_stale("10.96.0.10:53", "10.1.0.5:5353"));
        assert!(is_stale("10.96.0.10:53", "10.1.0.6:5353"));
        assert!(is_stale("10.96.0.10:53", "10.96.0.10:53"));
        assert!(!is_stale("10.96.0.11:53", "10.1.0.6:5353"));
    }

    #[test]
    fn a_failed_deletion_is_retried_ever_less_often_until_a_full_sync_succeeds() {
        let mut cleanup = Cleanup::default();
        let syncs =
            [(false, true), (false, false), (false, true), (true, false), (false, false), (true, false), (true, true)];
        let pauses = syncs.map(|(is_full, is_deleted)| {
            let record = if is_full { Cleanup::after_full_sync } else { Cleanup::after_partial_sync };
            record(&mut cleanup, is_deleted);
            cleanup.retry_after.map_or(0, |pause| pause.as_secs())
        });
        assert_eq!(pauses, [0, 1, 1, 2, 2, 4, 0]);
    }

    #[test]
    fn sessions_with_removed_endpoints_are_stale() {
        let key = [[1, 1, 1, 1], [10, 96, 0, 10], [6, 0, 0, 0], [0, 53, 0, 0]].concat();
        let is_stale =
            |last, protocol| is_stale_session(&key, &[10, 1, 0, last, 0x14, 0xe9, 0, 0], &endpoints(protocol));
        assert!(!is_stale(5, Protocol::Tcp));
        assert!(is_stale(6, Protocol::Tcp));
        assert!(!is_stale(6, Protocol::Udp));
    }
}
