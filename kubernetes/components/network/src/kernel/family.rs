//! IPv4 and IPv6, and their names in `nft` and `ip`.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
};

use ipnet::IpNet;

/// An IP address family. Each has its own nftables tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// The name of the family in `nft`.
    pub fn name(self) -> &'static str {
        match self {
            Self::V4 => "ip",
            Self::V6 => "ip6",
        }
    }

    /// The family's number in netfilter's netlink messages.
    pub fn number(self) -> u8 {
        match self {
            Self::V4 => libc::NFPROTO_IPV4 as u8,
            Self::V6 => libc::NFPROTO_IPV6 as u8,
        }
    }

    pub(crate) fn unspecified(self) -> IpAddr {
        match self {
            Self::V4 => Ipv4Addr::UNSPECIFIED.into(),
            Self::V6 => Ipv6Addr::UNSPECIFIED.into(),
        }
    }

    pub fn loopback(self) -> IpNet {
        match self {
            Self::V4 => IpNet::new_assert(Ipv4Addr::new(127, 0, 0, 0).into(), 8),
            Self::V6 => IpAddr::from(Ipv6Addr::LOCALHOST).into(),
        }
    }

    pub(crate) fn multicast(self) -> IpNet {
        match self {
            Self::V4 => IpNet::new_assert(Ipv4Addr::new(224, 0, 0, 0).into(), 4),
            Self::V6 => IpNet::new_assert(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0).into(), 8),
        }
    }

    /// The option that selects the family in `ip`.
    pub(crate) fn ip_option(self) -> &'static str {
        match self {
            Self::V4 => "-4",
            Self::V6 => "-6",
        }
    }

    /// The families that this node's kernel supports.
    pub fn available() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|family| family.is_available())
    }

    /// The ranges of this family, merged so that none overlap.
    pub fn ranges(self, ranges: &[IpNet]) -> Vec<IpNet> {
        IpNet::aggregate(&ranges.iter().filter(|range| Self::of(range.addr()) == self).copied().collect())
    }

    /// Whether this node's kernel supports the family.
    pub fn is_available(self) -> bool {
        self == Self::V4 || Path::new("/proc/net/if_inet6").exists()
    }
}
