//! A Service CIDR.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The addresses of a prefix like `10.96.0.0/12`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range {
    network: u128,
    bits: u32,
    is_v6: bool,
}

impl Range {
    pub fn parse(text: &str) -> Option<Range> {
        let (address, bits) = text.trim().split_once('/')?;
        let (address, bits): (IpAddr, u32) = (address.parse().ok()?, bits.parse().ok()?);
        let (number, width) = number(address);
        (bits > 0 && bits < width).then(|| Range {
            network: number >> (width - bits) << (width - bits),
            bits: width - bits,
            is_v6: width == 128,
        })
    }

    pub fn family(&self) -> &'static str {
        if self.is_v6 { "IPv6" } else { "IPv4" }
    }

    /// The number of allocatable addresses, capped at about 2^64.
    pub fn size(&self) -> u128 {
        // The network address and the IPv4 broadcast address are reserved.
        let reserved: u128 = if self.is_v6 { 1 } else { 2 };
        (1u128 << self.bits.min(64)).saturating_sub(reserved)
    }

    /// The allocatable address at an offset. Offset 0 is the IP of the `kubernetes` Service.
    pub fn at(&self, offset: u128) -> IpAddr {
        self.address(self.network + 1 + offset)
    }

    /// The network address, which is never allocated.
    pub fn network(&self) -> IpAddr {
        self.address(self.network)
    }

    fn address(&self, number: u128) -> IpAddr {
        if self.is_v6 {
            IpAddr::V6(Ipv6Addr::from(number))
        } else {
            IpAddr::V4(Ipv4Addr::from(u32::try_from(number).unwrap_or(u32::MAX)))
        }
    }

    /// Whether the address is allocatable in this range.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.covers(address) && (1..=self.size()).contains(&(number(address).0 - self.network))
    }

    pub fn covers(&self, address: IpAddr) -> bool {
        let (number, width) = number(address);
        (width == 128) == self.is_v6 && number >> self.bits == self.network >> self.bits
    }

    /// The size of the static band at the start of the range, which dynamic allocation uses last.
    pub fn static_band_size(&self) -> u128 {
        let size = self.size();
        if size < 16 { 0 } else { (size / 16).clamp(16, 256) }
    }
}

impl fmt::Display for Range {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.network(), if self.is_v6 { 128 } else { 32 } - self.bits)
    }
}

fn number(address: IpAddr) -> (u128, u32) {
    match address {
        IpAddr::V4(address) => (u128::from(u32::from(address)), 32),
        IpAddr::V6(address) => (u128::from(address), 128),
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
