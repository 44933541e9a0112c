//! `--virtual-ip`.

use std::{net::IpAddr, str::FromStr};

/// The value of `--virtual-ip`.
#[derive(Debug, Clone, Copy)]
pub enum VirtualIp {
    Address(IpAddr),
    None,
}

impl FromStr for VirtualIp {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "none" => Ok(Self::None),
            _ => text.parse().map(Self::Address).map_err(|_| "an IP address without a prefix length, or none"),
        }
    }
}
