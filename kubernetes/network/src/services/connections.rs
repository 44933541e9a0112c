//! What the kernel remembers of connections beyond the table: flows of UDP, and which endpoint a client stays with.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use schema::ObjectExt;
use serde_json::Value;

use super::{
    port::{Frontend, Protocol},
    table::TABLE,
};
use crate::{
    Error,
    nft::{self, Family},
};

type Endpoints = BTreeMap<Frontend, Vec<SocketAddr>>;

/// A session may run out between being listed and being deleted; then the list is read again.
const TRIES: usize = 5;

/// Ends UDP flows to these services that go elsewhere than to their endpoints. TCP's connections end by themselves.
pub async fn end_flows(endpoints: &Endpoints) -> Result<(), Error> {
    for family in Family::ALL {
        let name = if family == Family::V4 { "ipv4" } else { "ipv6" };
        if !endpoints.keys().any(|frontend| Family::of(frontend.address) == family) {
            continue;
        }
        let flows = nft::run("conntrack", &["-L", "-f", name, "-p", "udp"], "").await?;
        for (frontend, endpoint) in astray(&flows, endpoints) {
            let (to, port) = (frontend.address.to_string(), frontend.port.to_string());
            let (from, from_port) = (endpoint.ip().to_string(), endpoint.port().to_string());
            let flow = ["-f", name, "-p", "udp", "--orig-dst", &to, "--orig-port-dst", &port];
            let flow = [&flow[..], &["--reply-src", &from, "--reply-port-src", &from_port]].concat();
            nft::delete_connections(&flow).await?;
        }
    }
    Ok(())
}

/// The services' flows, and where they go instead of an endpoint.
fn astray(flows: &str, endpoints: &Endpoints) -> BTreeSet<(Frontend, SocketAddr)> {
    let mut astray = BTreeSet::new();
    for line in flows.lines() {
        // First what the client sent, then what answers look like.
        let values = |name: &str| {
            let mut values = line.split(' ').filter_map(|word| word.strip_prefix(name)?.strip_prefix('='));
            (values.next().unwrap_or("").to_owned(), values.next().unwrap_or("").to_owned())
        };
        let (Ok(address), Ok(port)) = (values("dst").0.parse::<IpAddr>(), values("dport").0.parse::<u16>()) else {
            continue;
        };
        let (Ok(from), Ok(from_port)) = (values("src").1.parse::<IpAddr>(), values("sport").1.parse::<u16>()) else {
            continue;
        };
        let frontend = Frontend { address, protocol: Protocol::Udp, port };
        let goes = SocketAddr::new(from, from_port);
        if endpoints.get(&frontend).is_some_and(|endpoints| !endpoints.contains(&goes)) {
            astray.insert((frontend, goes));
        }
    }
    astray
}

/// Has clients of these services forget endpoints that are none any more.
pub async fn end_sessions(endpoints: &Endpoints) -> Result<(), Error> {
    for family in Family::ALL {
        if !endpoints.keys().any(|frontend| Family::of(frontend.address) == family) {
            continue;
        }
        for tries_left in (0..TRIES).rev() {
            let list = nft::run("nft", &["-j", "list", "map", family.name(), TABLE, "affinity"], "").await?;
            let over = over(&serde_json::from_str(&list).unwrap_or_default(), endpoints);
            if over.is_empty() {
                break;
            }
            let ip = family.name();
            match nft::apply(&format!("delete element {ip} {TABLE} affinity {{ {} }}\n", over.join(", "))).await {
                Err(Error::Refused { .. }) if tries_left > 0 => {}
                other => {
                    other?;
                    break;
                }
            }
        }
    }
    Ok(())
}

/// The keys of sessions with an endpoint that their service does not have.
fn over(list: &Value, endpoints: &Endpoints) -> Vec<String> {
    let maps = list.items("/nftables").iter();
    let sessions = maps.flat_map(|item| item.items("/map/elem")).filter_map(|session| {
        let key = session.items("/0/elem/val/concat");
        let [client, address, protocol, port] = key else { return None };
        let protocol = Protocol::ALL.into_iter().find(|known| *protocol == known.name())?;
        let port = u16::try_from(port.as_u64()?).ok()?;
        let frontend = Frontend { address: address.as_str()?.parse().ok()?, protocol, port };
        let endpoint = session.items("/1/concat");
        let [endpoint, endpoint_port] = endpoint else { return None };
        let endpoint_port = u16::try_from(endpoint_port.as_u64()?).ok()?;
        let endpoint = SocketAddr::new(endpoint.as_str()?.parse().ok()?, endpoint_port);
        let over = endpoints.get(&frontend).is_some_and(|endpoints| !endpoints.contains(&endpoint));
        over.then(|| format!("{} . {frontend}", client.as_str().unwrap_or_default()))
    });
    sessions.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn endpoints(protocol: Protocol) -> Endpoints {
        let frontend = Frontend { address: "10.96.0.10".parse().unwrap(), protocol, port: 53 };
        BTreeMap::from([(frontend, vec!["10.1.0.5:5353".parse().unwrap()])])
    }

    #[test]
    fn flows_to_dead_endpoints_and_to_the_service_itself_go_astray() {
        let flow = |from: &str| {
            format!(
                "udp      17 29 src=10.1.0.9 dst=10.96.0.10 sport=4000 dport=53 [UNREPLIED] src={from} dst=10.1.0.9 sport=5353 dport=4000 mark=0 use=1\n"
            )
        };
        let list = flow("10.1.0.5")
            + &flow("10.1.0.6")
            + &flow("10.96.0.10")
            + &flow("10.1.0.6").replace("=10.96.0.10", "=10.96.0.11");
        let astray = astray(&list, &endpoints(Protocol::Udp));
        let astray: Vec<String> = astray.iter().map(|(_, goes)| goes.to_string()).collect();
        assert_eq!(astray, ["10.1.0.6:5353", "10.96.0.10:5353"]);
    }

    #[test]
    fn sessions_with_endpoints_that_are_gone_are_over() {
        let session = |client: &str, endpoint: &str| {
            json!([
                {"elem": {"val": {"concat": [client, "10.96.0.10", "tcp", 53]}, "timeout": 60, "expires": 50}},
                {"concat": [endpoint, 5353]},
            ])
        };
        let list = json!({"nftables": [{"metainfo": {}}, {"map": {"elem": [
            session("1.1.1.1", "10.1.0.5"), session("2.2.2.2", "10.1.0.6"),
        ]}}]});
        assert_eq!(over(&list, &endpoints(Protocol::Tcp)), ["2.2.2.2 . 10.96.0.10 . tcp . 53"]);
    }
}
