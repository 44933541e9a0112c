//! Names outside the cluster. A tenant chooses them, so they must not lead to what only the node may reach.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _},
    sync::Arc,
    time::Duration,
};

use if_addrs::IfAddr;
use ipnet::IpNet;
use tokio::{
    sync::Mutex,
    task::{JoinHandle, spawn_blocking},
    time::Instant,
};

use crate::config::Reach;

/// The system's resolver does not tell an answer's lifetime.
const LIFETIME: Duration = Duration::from_secs(5);
const MAX_ADDRESSES: usize = 8;
/// The metadata services of Alibaba Cloud, Azure, AWS and Google Cloud that are not link-local.
const METADATA: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// The answers for one name.
#[derive(Default)]
pub struct Resolver(Mutex<State>);

#[derive(Default)]
struct State {
    answer: Option<(Vec<SocketAddr>, Instant)>,
    /// It outlasts a request that gives up, so a name takes one thread at most.
    lookup: Option<JoinHandle<io::Result<Vec<SocketAddr>>>>,
}

impl Resolver {
    /// Returns the allowed addresses. The caller connects to these very ones, so a second answer cannot differ.
    pub async fn resolve(&self, name: &str, port: u16, reach: &Arc<Reach>) -> Vec<SocketAddr> {
        let mut state = self.0.lock().await;
        if let Some((addresses, _)) = state.answer.as_ref().filter(|(_, at)| at.elapsed() < LIFETIME) {
            return addresses.clone();
        }
        let name = name.to_owned();
        let reach = reach.clone();
        let found = state.lookup.get_or_insert_with(|| spawn_blocking(move || look_up(&name, port, &reach))).await;
        let addresses = found.ok().and_then(Result::ok).unwrap_or_default();
        *state = State { answer: Some((addresses.clone(), Instant::now())), lookup: None };
        addresses
    }
}

fn look_up(name: &str, port: u16, reach: &Reach) -> io::Result<Vec<SocketAddr>> {
    let with_prefix = |interface: &if_addrs::Interface| match &interface.addr {
        IfAddr::V4(it) => IpNet::new(it.ip.into(), it.prefixlen).unwrap_or(interface.ip().into()),
        IfAddr::V6(it) => IpNet::new(it.ip.into(), it.prefixlen).unwrap_or(interface.ip().into()),
    };
    let own: Vec<IpNet> = if_addrs::get_if_addrs()?.iter().map(with_prefix).collect();
    let allowed = (name, port).to_socket_addrs()?.filter(|found| is_allowed(found.ip(), &own, reach));
    Ok(allowed.take(MAX_ADDRESSES).collect())
}

/// `own` has the node's addresses with the prefixes of their links. A link is private also with public addresses.
pub fn is_allowed(address: IpAddr, own: &[IpNet], reach: &Reach) -> bool {
    let address = unwrapped(address);
    let is_in = |networks: &[IpNet]| networks.iter().any(|network| network.contains(&address));
    let is_forbidden = is_special(address) || is_in(&reach.cluster) || own.iter().any(|it| it.addr() == address);
    let is_private = !is_public(address) || is_in(own) || reach.nodes.contains(&address);
    !is_forbidden && (!is_private || is_in(&reach.allowed))
}

/// Returns the IPv4 address that a mapped, IPv4-compatible or NAT64 address stands for. `::` and `::1` are of the second
/// kind.
fn unwrapped(address: IpAddr) -> IpAddr {
    let IpAddr::V6(v6) = address else { return address };
    match v6.segments() {
        [0, 0, 0, 0, 0, 0 | 0xffff, ..] | [0x64, 0xff9b, 0, 0, 0, 0, ..] => {
            Ipv4Addr::from_bits(v6.to_bits() as u32).into()
        }
        _ => address,
    }
}

fn is_special(address: IpAddr) -> bool {
    let is_of_link = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast() || address.octets()[0] == 0,
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    is_of_link || address.is_loopback() || address.is_multicast() || METADATA.contains(&address)
}

/// The ranges for documentation count as public, since no real network has them.
fn is_public(address: IpAddr) -> bool {
    match address {
        // Besides RFC 1918: carrier-grade NAT, protocol assignments, benchmarks, and the reserved range.
        IpAddr::V4(v4) => {
            !v4.is_private()
                && !matches!(v4.octets(), [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..] | [240..=255, ..])
        }
        // Global unicast, without Teredo and 6to4, which lead to IPv4 addresses.
        IpAddr::V6(v6) => {
            matches!(v6.segments(), [0x2000..=0x3fff, ..]) && !matches!(v6.segments(), [0x2001, 0, ..] | [0x2002, ..])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed<T: std::str::FromStr<Err: std::fmt::Debug>, C: FromIterator<T>>(list: &str) -> C {
        list.split_whitespace().map(|word| word.parse().unwrap()).collect()
    }

    #[test]
    fn private_addresses_need_the_setting_and_nothing_opens_the_node_or_the_cluster() {
        let own: Vec<IpNet> = parsed("192.0.2.1/24 2001:db8::1/64");
        let forbidden = "127.0.0.1 127.9.9.9 0.0.0.0 0.1.2.3 169.254.169.254 224.0.0.1 255.255.255.255 100.100.100.200 \
                         192.0.2.1 :: ::1 fe80::1 ff02::1 fd00:ec2::254 2001:db8::1 10.42.3.4 2001:db8:42::7";
        let private = "10.0.0.1 172.31.0.1 192.168.1.1 100.64.0.1 198.19.0.1 240.0.0.1 fd00::1 fec0::1 64:ff9b:1::1 \
                       2002:a00:1::1 192.0.2.2 2001:db8::2 203.0.113.5";
        let public = "203.0.113.6 172.32.0.1 100.128.0.1 2001:db8:1::1";
        let allows = |address, allowed| {
            let nodes = parsed("203.0.113.5");
            let cluster = parsed("10.42.0.0/16 2001:db8:42::/56");
            is_allowed(address, &own, &Reach { allowed: parsed(allowed), nodes, cluster })
        };
        for (addresses, expected) in [(forbidden, [false; 3]), (private, [false, false, true]), (public, [true; 3])] {
            for address in addresses.split_whitespace() {
                let prefixes = if address.contains(':') { &[""][..] } else { &["", "::", "::ffff:", "64:ff9b::"] };
                for address in prefixes.iter().map(|prefix| format!("{prefix}{address}").parse().unwrap()) {
                    let verdicts = ["", "10.9.0.0/16", "0.0.0.0/0 ::/0"].map(|allowed| allows(address, allowed));
                    assert_eq!(verdicts, expected, "{address}");
                }
            }
        }
    }
}
