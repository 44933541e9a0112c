//! The pools of load balancer addresses, and the condition that marks a Service whose addresses are from them.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use api_types::{
    Time,
    core::{ConfigMap, Service},
    meta::Condition,
};
use ipnet::IpNet;

use crate::{kernel::Family, settings};

/// The name of the ConfigMap in `kube-system`.
pub const POOL_CONFIG_MAP: &str = "rudder-load-balancer";
/// The condition of a Service whose addresses the nodes announce. Unlike an annotation, the Service's author cannot set it.
pub const POOL_CONDITION: &str = "rudder.io/AddressFromPool";
/// The number of addresses at the start of a range that are given without a request. It bounds the search in IPv6 ranges.
const MAX_SEARCHED: usize = 1 << 16;
/// The name of the pool that serves the Services that name none.
pub const DEFAULT_POOL: &str = "default";
/// The ConfigMap's key for the default pool. That of another pool has a dot and the pool's name after it.
const KEY: &str = "addresses";

/// All addresses of the ConfigMap. Its named pools may overlap.
#[derive(Debug, Default)]
pub struct Pool {
    /// The first and the last address of each range, by the name of the pool.
    ranges: BTreeMap<String, Vec<(IpAddr, IpAddr)>>,
    pub errors: Vec<String>,
}

impl Pool {
    pub fn parse(map: &ConfigMap) -> Self {
        let present = map.data.keys().chain(map.binary_data.keys()).map(|key| key.as_str());
        let keys: Vec<&str> = [KEY].into_iter().chain(present.filter(|key| name_in(key).is_some())).collect();
        let name = |key: &str| name_in(key).unwrap_or(DEFAULT_POOL).to_owned();
        // A pool exists also if none of its lines is valid.
        let mut ranges: BTreeMap<_, _> = keys.iter().map(|key| (name(key), Vec::new())).collect();
        let errors = settings::read(map, &keys, |key, words| {
            let line = words.join(" ").replace(" - ", "-");
            let parsed = line.split(' ').map(range).collect::<Result<Vec<_>, _>>()?;
            ranges.entry(name(key)).or_default().extend(parsed);
            Ok(())
        });
        Self { ranges, errors }
    }

    pub fn has_named_pools(&self) -> bool {
        self.ranges.keys().any(|name| name != DEFAULT_POOL)
    }

    pub fn has_name(&self, name: &str) -> bool {
        self.ranges.contains_key(name)
    }

    fn ranges(&self, name: &str) -> &[(IpAddr, IpAddr)] {
        self.ranges.get(name).map_or(&[], Vec::as_slice)
    }

    pub fn has_family(&self, name: &str, family: Family) -> bool {
        self.ranges(name).iter().any(|(first, _)| Family::of(*first) == family)
    }

    pub fn is_in(&self, name: &str, address: IpAddr) -> bool {
        is_host(address) && self.ranges(name).iter().any(|(first, last)| (*first..=*last).contains(&address))
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.ranges.keys().any(|name| self.is_in(name, address))
    }

    /// While an entry is invalid, a Service keeps an address outside its pool: the entry may be a mistyped range.
    pub fn protects(&self, service: &Service) -> bool {
        !self.errors.is_empty() && is_marked(service)
    }

    /// The addresses of one pool and family, in the order in which they are given.
    pub fn addresses(&self, name: &str, family: Family) -> impl Iterator<Item = IpAddr> {
        let ranges = self.ranges(name).iter().filter(move |(first, _)| Family::of(*first) == family);
        let walk = |&(first, last): &(IpAddr, IpAddr)| {
            std::iter::successors(Some(first), move |address| (*address < last).then(|| next(*address)))
        };
        ranges.flat_map(move |range| walk(range).take(MAX_SEARCHED)).filter(|address| is_host(*address))
    }
}

fn name_in(key: &str) -> Option<&str> {
    key.strip_prefix(KEY)?.strip_prefix('.').filter(|name| !name.is_empty())
}

/// A pool as events call it.
pub fn title(name: &str) -> String {
    let quoted = if name == DEFAULT_POOL { String::new() } else { format!("{name:?} ") };
    format!("the pool {quoted}of kube-system/{POOL_CONFIG_MAP}")
}

/// Says that a pool does not exist. A Service's author chooses the name, so a long one is cut.
pub fn lacks(name: &str) -> String {
    let name = format!("{name:.80}");
    format!("kube-system/{POOL_CONFIG_MAP} has no pool {name:?}")
}

fn range(text: &str) -> Result<(IpAddr, IpAddr), String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (IpAddr, IpAddr) = match (text.parse::<IpNet>(), first.parse(), last.parse()) {
        (Ok(net), ..) if net.addr() == net.network() => (net.network(), net.broadcast()),
        (Ok(net), ..) => return Err(format!("{net} has host bits; the whole subnet is {}", net.trunc())),
        (_, Ok(first), Ok(last)) => (first, last),
        _ => return Err("expected an address, FIRST-LAST or a CIDR".into()),
    };
    let is_special = |address: IpAddr| address.is_unspecified() || address.is_loopback() || address.is_multicast();
    if Family::of(first) != Family::of(last) || first > last {
        Err(format!("{last} does not come after {first}"))
    } else if is_special(first) || is_special(last) {
        Err("unspecified, loopback and multicast addresses cannot be announced".into())
    } else {
        Ok((first, last))
    }
}

fn next(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits() + 1).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() + 1).into(),
    }
}

/// Whether the address is neither the network nor the broadcast address of a subnet of the usual size, /24 or /64.
fn is_host(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => !matches!(address.octets()[3], 0 | 255),
        IpAddr::V6(address) => address.to_bits() as u64 != 0,
    }
}

pub fn is_marked(service: &Service) -> bool {
    service.status.conditions.is_true(POOL_CONDITION)
}

/// The [terms](super::sharing::terms) on which the Service has got its addresses.
pub fn recorded_terms(service: &Service) -> Option<&str> {
    service.status.conditions.find(POOL_CONDITION).map(|condition| condition.message.as_str())
}

/// `terms` is `None` for a Service without addresses from the pool.
pub fn set_mark(service: &mut Service, terms: Option<String>) {
    let Some(terms) = terms else { return service.status.conditions.unset(POOL_CONDITION) };
    if !is_marked(service) || recorded_terms(service) != Some(&terms) {
        service.status.conditions.set(Condition {
            type_: POOL_CONDITION.into(),
            status: true.into(),
            reason: "Allocated".into(),
            message: terms.into(),
            last_transition_time: Time::from(time::OffsetDateTime::now_utc()).into(),
            ..Condition::default()
        });
    }
}

#[cfg(test)]
impl Pool {
    /// Takes the default pool's addresses, and then `; KEY=ADDRESSES` for each other pool.
    pub fn of(text: &str) -> Self {
        let data = text.split("; ").map(|entry| entry.split_once('=').unwrap_or((KEY, entry))).collect();
        Self::parse(&ConfigMap { data, ..ConfigMap::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_read_and_invalid_lines_are_left_out() {
        let pool = Pool::of(
            "10.0.0.254 - 10.0.1.1, 10.0.2.7\nfd00::/64\n10.0.3.9/24\n10.0.0.9-10.0.0.1\n10.0.0.1-fd00::1\nlan\n0.0.0.0/0",
        );
        let first = |family| {
            pool.addresses(DEFAULT_POOL, family).take(4).map(|address| address.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(first(Family::V4), ["10.0.0.254", "10.0.1.1", "10.0.2.7"]);
        assert_eq!(first(Family::V6), ["fd00::1", "fd00::2", "fd00::3", "fd00::4"]);
        assert!(pool.contains("fd00::ffff:1".parse().unwrap()) && !pool.contains("10.0.0.255".parse().unwrap()));
        let causes = ["the whole subnet is 10.0.3.0/24", "come after", "come after", "expected an address", "loopback"];
        assert_eq!(pool.errors.len(), causes.len());
        assert!(pool.errors.iter().zip(causes).all(|(error, cause)| error.contains(cause)), "{:?}", pool.errors);
    }
}
