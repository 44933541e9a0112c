//! A Service CIDR.

use std::{fmt, net::IpAddr};

use ipnet::{IpAdd, IpNet, IpSub};

/// The addresses of a prefix like `10.96.0.0/12`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range(IpNet);

impl Range {
    pub fn parse(text: &str) -> Option<Range> {
        let (address, length) = text.trim().split_once('/')?;
        let net = IpNet::new(address.parse().ok()?, length.parse().ok()?).ok()?;
        (1..net.max_prefix_len()).contains(&net.prefix_len()).then(|| Range(net.trunc()))
    }

    pub fn family(&self) -> &'static str {
        if self.network().is_ipv6() { "IPv6" } else { "IPv4" }
    }

    /// The number of allocatable addresses, capped at about 2^64.
    pub fn size(&self) -> u128 {
        // The network address and the IPv4 broadcast address are reserved.
        let reserved: u128 = if self.network().is_ipv6() { 1 } else { 2 };
        (1u128 << (self.0.max_prefix_len() - self.0.prefix_len()).min(64)).saturating_sub(reserved)
    }

    /// The allocatable address at an offset. Offset 0 is the IP of the `kubernetes` Service.
    pub fn at(&self, offset: u128) -> IpAddr {
        match self.network() {
            IpAddr::V4(network) => network.saturating_add(u32::try_from(offset + 1).unwrap_or(u32::MAX)).into(),
            IpAddr::V6(network) => network.saturating_add(offset + 1).into(),
        }
    }

    /// The network address, which is never allocated.
    pub fn network(&self) -> IpAddr {
        self.0.network()
    }

    /// Whether the address is allocatable in this range.
    pub fn contains(&self, address: IpAddr) -> bool {
        let offset = match (address, self.network()) {
            (IpAddr::V4(address), IpAddr::V4(network)) => u128::from(address.saturating_sub(network)),
            (IpAddr::V6(address), IpAddr::V6(network)) => address.saturating_sub(network),
            _ => return false,
        };
        (1..=self.size()).contains(&offset)
    }

    pub fn covers(&self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }

    /// The size of the static band at the start of the range, which dynamic allocation uses last.
    pub fn static_band_size(&self) -> u128 {
        let size = self.size();
        if size < 16 { 0 } else { (size / 16).clamp(16, 256) }
    }
}

impl fmt::Display for Range {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_its_addresses() {
        let range = Range::parse("10.96.0.0/12").unwrap();
        assert_eq!(
            (range.at(0).to_string().as_str(), range.size(), range.static_band_size()),
            ("10.96.0.1", 1_048_574, 256)
        );
        assert_eq!((range.to_string().as_str(), range.network().to_string().as_str()), ("10.96.0.0/12", "10.96.0.0"));
        assert!(range.contains("10.111.255.254".parse().unwrap()));
        for outside in ["10.96.0.0", "10.111.255.255", "10.112.0.1", "fd00::1"] {
            assert!(!range.contains(outside.parse().unwrap()), "{outside}");
        }
        assert_eq!(Range::parse("fd00::/108").unwrap().at(9).to_string(), "fd00::a");
        assert!(Range::parse("10.0.0.0/33").is_none() && Range::parse("x").is_none());
    }
}
