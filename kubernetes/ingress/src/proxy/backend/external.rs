//! Names outside the cluster. A tenant chooses them, so they must not lead to what only the node may reach.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _},
    time::Duration,
};

use tokio::{
    sync::Mutex,
    task::{JoinHandle, spawn_blocking},
    time::Instant,
};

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
    pub async fn resolve(&self, name: &str, port: u16) -> Vec<SocketAddr> {
        let mut state = self.0.lock().await;
        if let Some((addresses, _)) = state.answer.as_ref().filter(|(_, at)| at.elapsed() < LIFETIME) {
            return addresses.clone();
        }
        let name = name.to_owned();
        let found = state.lookup.get_or_insert_with(|| spawn_blocking(move || look_up(&name, port))).await;
        let addresses = found.ok().and_then(Result::ok).unwrap_or_default();
        *state = State { answer: Some((addresses.clone(), Instant::now())), lookup: None };
        addresses
    }
}

fn look_up(name: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let own: Vec<IpAddr> = if_addrs::get_if_addrs()?.iter().map(if_addrs::Interface::ip).collect();
    Ok((name, port).to_socket_addrs()?.filter(|found| is_allowed(found.ip(), &own)).take(MAX_ADDRESSES).collect())
}

fn is_allowed(address: IpAddr, own: &[IpAddr]) -> bool {
    let address = address.to_canonical();
    let is_special = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast() || address.octets()[0] == 0,
        IpAddr::V6(address) => match address.segments() {
            // NAT64's prefix, and the IPv4-compatible addresses with `::` and `::1`.
            [0x64, 0xff9b, 0, 0, 0, 0, ..] | [0, 0, 0, 0, 0, 0, ..] => {
                !is_allowed(Ipv4Addr::from_bits(address.to_bits() as u32).into(), own)
            }
            _ => address.is_unicast_link_local(),
        },
    };
    !(is_special
        || address.is_loopback()
        || address.is_multicast()
        || own.contains(&address)
        || METADATA.contains(&address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_only_the_node_may_reach_are_refused() {
        let own = ["192.0.2.1", "2001:db8::1"].map(|address| address.parse().unwrap());
        let refused = "127.0.0.1 127.9.9.9 0.0.0.0 0.1.2.3 169.254.169.254 224.0.0.1 255.255.255.255 100.100.100.200 \
                       192.0.2.1 :: ::1 fe80::1 ff02::1 fd00:ec2::254 2001:db8::1 ::ffff:127.0.0.1 ::ffff:192.0.2.1 \
                       64:ff9b::169.254.169.254";
        let allowed = "192.0.2.2 10.0.0.1 2001:db8::2 ::ffff:192.0.2.2 64:ff9b::192.0.2.2";
        for (addresses, expected) in [(refused, false), (allowed, true)] {
            for address in addresses.split(' ') {
                assert_eq!(is_allowed(address.parse().unwrap(), &own), expected, "{address}");
            }
        }
    }
}
