//! Resets the pods' connections to an API server that has left the `kubernetes` Service.
//!
//! A server that is frozen or cut off closes nothing, and client libraries keep one connection for all their requests.
//! Without its conntrack entry, the next packet of such a connection reaches another server, which resets it. A
//! client that waits for a response sends no packet by itself, and would no longer get the server's, so it is tickled.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use api_client::{Client, Informer, Selection};
use api_types::discovery::EndpointSlice;
use tracing::warn;

use crate::{
    Error,
    kernel::{
        Family, Protocol,
        conntrack::{self, Change, Flow},
        tickle,
    },
};

/// A server that stops in order has this long to finish its requests. The proxy updates its rules meanwhile.
const GRACE: Duration = Duration::from_secs(2);

/// Never returns. `service` is the cluster IP of the `kubernetes` Service.
pub async fn reset_stale(client: Client, service: IpAddr) {
    let selection = Selection::all().namespace("default").fields("metadata.name=kubernetes");
    let slices = Informer::<EndpointSlice>::start(client, selection);
    let mut changes = slices.subscribe();
    let servers = |slice: &EndpointSlice| -> BTreeSet<IpAddr> {
        slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses).filter_map(|ip| ip.addr()).collect()
    };
    loop {
        let change = changes.recv().await;
        let (Some(old), Some(new)) = (change.old, change.new) else { continue };
        let lost = &servers(&old) - &servers(&new);
        if lost.is_empty() {
            continue;
        }
        tokio::time::sleep(GRACE).await;
        let Some(current) = slices.get("default", "kubernetes") else { continue };
        for &server in lost.difference(&servers(&current)) {
            if let Err(error) = reset(service, server).await {
                warn!(%error, %server, "pods may keep their connections to an API server that is gone");
            }
        }
    }
}

async fn reset(service: IpAddr, server: IpAddr) -> Result<(), Error> {
    let family = Family::of(service);
    let change = move |flow: &Flow| {
        (flow.destination.ip() == service && flow.responder.ip() == server).then_some(Change::Delete)
    };
    tickle(family, &conntrack::change_flows(family, Some(Protocol::Tcp), change).await?)
}
