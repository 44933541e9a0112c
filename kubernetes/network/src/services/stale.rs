//! Deletes kernel state that still leads to removed endpoints: UDP conntrack entries and session affinity entries.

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
    kernel::{Family, conntrack, exec, nft},
};

type Endpoints = BTreeMap<Frontend, Vec<SocketAddr>>;

/// An affinity entry can expire between being listed and being deleted. The map is then listed again.
const ATTEMPTS: usize = 5;

/// Deletes the UDP flows to these frontends that do not lead to a listed endpoint. TCP connections end by themselves.
pub async fn delete_flows(endpoints: &Endpoints) -> Result<(), Error> {
    for family in Family::ALL {
        let name = if family == Family::V4 { "ipv4" } else { "ipv6" };
        if !endpoints.keys().any(|frontend| Family::of(frontend.address) == family) {
            continue;
        }
        let listing = exec::run("conntrack", &["-L", "-f", name, "-p", "udp"], "").await?;
        for (frontend, endpoint) in find_stale_flows(&listing, endpoints) {
            let (to, port) = (frontend.address.to_string(), frontend.port.to_string());
            let (from, from_port) = (endpoint.ip().to_string(), endpoint.port().to_string());
            let flow = ["-f", name, "-p", "udp", "--orig-dst", &to, "--orig-port-dst", &port];
            let flow = [&flow[..], &["--reply-src", &from, "--reply-port-src", &from_port]].concat();
            conntrack::delete(&flow).await?;
        }
    }
    Ok(())
}

/// Finds the stale flows in the output of `conntrack -L`, each with the address that it leads to.
fn find_stale_flows(listing: &str, endpoints: &Endpoints) -> BTreeSet<(Frontend, SocketAddr)> {
    let mut stale = BTreeSet::new();
    for line in listing.lines() {
        // Each key appears twice: for the original direction, and then for the reply direction.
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
        let destination = SocketAddr::new(from, from_port);
        if endpoints.get(&frontend).is_some_and(|endpoints| !endpoints.contains(&destination)) {
            stale.insert((frontend, destination));
        }
    }
    stale
}

/// Deletes the affinity entries of these frontends that do not lead to a listed endpoint.
pub async fn delete_sessions(endpoints: &Endpoints) -> Result<(), Error> {
    for family in Family::ALL {
        if !endpoints.keys().any(|frontend| Family::of(frontend.address) == family) {
            continue;
        }
        for attempts_left in (0..ATTEMPTS).rev() {
            let list = exec::run("nft", &["-j", "list", "map", family.name(), TABLE, "affinity"], "").await?;
            let stale = find_stale_sessions(&serde_json::from_str(&list).unwrap_or_default(), endpoints);
            if stale.is_empty() {
                break;
            }
            let ip = family.name();
            match nft::apply(&format!("delete element {ip} {TABLE} affinity {{ {} }}\n", stale.join(", "))).await {
                Err(Error::Refused { .. }) if attempts_left > 0 => {}
                other => {
                    other?;
                    break;
                }
            }
        }
    }
    Ok(())
}

/// Returns the keys of the stale entries in a JSON listing of the affinity map.
fn find_stale_sessions(list: &Value, endpoints: &Endpoints) -> Vec<String> {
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
        let stale = endpoints.get(&frontend).is_some_and(|endpoints| !endpoints.contains(&endpoint));
        stale.then(|| format!("{} . {frontend}", client.as_str().unwrap_or_default()))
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
    fn flows_to_removed_endpoints_and_untranslated_flows_are_stale() {
        let flow = |from: &str| {
            format!(
                "udp      17 29 src=10.1.0.9 dst=10.96.0.10 sport=4000 dport=53 [UNREPLIED] \
                 src={from} dst=10.1.0.9 sport=5353 dport=4000 mark=0 use=1\n"
            )
        };
        let list = flow("10.1.0.5")
            + &flow("10.1.0.6")
            + &flow("10.96.0.10")
            + &flow("10.1.0.6").replace("=10.96.0.10", "=10.96.0.11");
        let stale = find_stale_flows(&list, &endpoints(Protocol::Udp));
        let stale: Vec<String> = stale.iter().map(|(_, destination)| destination.to_string()).collect();
        assert_eq!(stale, ["10.1.0.6:5353", "10.96.0.10:5353"]);
    }

    #[test]
    fn sessions_with_removed_endpoints_are_stale() {
        let session = |client: &str, endpoint: &str| {
            json!([
                {"elem": {"val": {"concat": [client, "10.96.0.10", "tcp", 53]}, "timeout": 60, "expires": 50}},
                {"concat": [endpoint, 5353]},
            ])
        };
        let list = json!({"nftables": [{"metainfo": {}}, {"map": {"elem": [
            session("1.1.1.1", "10.1.0.5"), session("2.2.2.2", "10.1.0.6"),
        ]}}]});
        assert_eq!(find_stale_sessions(&list, &endpoints(Protocol::Tcp)), ["2.2.2.2 . 10.96.0.10 . tcp . 53"]);
    }
}
