//! The IP address and CIDR libraries.

use std::net::IpAddr;

use crate::failure::Failure;
use crate::value::{Result, Val};

fn address(text: &str) -> std::result::Result<IpAddr, Failure> {
    match text.parse::<IpAddr>() {
        _ if text.contains('%') => Err(Failure::new(format!("IP address {text:?} with zone value is not allowed"))),
        Ok(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some() => {
            Err(Failure::new(format!("IPv4-mapped IPv6 address {text:?} is not allowed")))
        }
        Ok(address) => Ok(address),
        Err(_) => Err(Failure::new(format!(
            "IP Address {text:?} parse error during conversion from string: ParseAddr({text:?}): unable to parse IP"
        ))),
    }
}

fn network(text: &str) -> std::result::Result<(IpAddr, u8), Failure> {
    let invalid = || Failure::new(format!("network address parse error during conversion from string: {text:?}"));
    let (start, digits) = text.split_once('/').ok_or_else(invalid)?;
    let start = address(start)?;
    let length: u8 = digits.parse().map_err(|_| invalid())?;
    if length > width(start) || length.to_string() != digits { Err(invalid()) } else { Ok((start, length)) }
}

fn width(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn masked(address: IpAddr, length: u8) -> IpAddr {
    match address {
        IpAddr::V4(address) => {
            let mask = u32::MAX.checked_shl(32 - u32::from(length)).unwrap_or(0);
            IpAddr::V4((u32::from(address) & mask).into())
        }
        IpAddr::V6(address) => {
            let mask = u128::MAX.checked_shl(128 - u32::from(length)).unwrap_or(0);
            IpAddr::V6((u128::from(address) & mask).into())
        }
    }
}

pub fn call<'a>(name: &str, args: &[Val<'a>]) -> Option<Result<'a>> {
    let result = match (name, args) {
        ("isIP", [Val::Text(text)]) => Ok(Val::Bool(address(text).is_ok())),
        ("isCIDR", [Val::Text(text)]) => Ok(Val::Bool(network(text).is_ok())),
        ("ip", [Val::Text(text)]) => address(text).map(Val::Ip),
        ("ip.isCanonical", [Val::Text(text)]) => {
            address(text).map(|address| Val::Bool(address.to_string() == text.as_ref()))
        }
        ("cidr", [Val::Text(text)]) => network(text).map(|(start, length)| Val::Network(start, length)),
        (_, [Val::Ip(address)]) => return of_address(name, *address),
        ("ip", [Val::Network(start, _)]) => Ok(Val::Ip(*start)),
        ("prefixLength", [Val::Network(_, length)]) => Ok(Val::Int(i64::from(*length))),
        ("masked", [Val::Network(start, length)]) => Ok(Val::Network(masked(*start, *length), *length)),
        ("containsIP", [Val::Network(start, length), other]) => {
            let address = if let Val::Ip(address) = other { Ok(*address) } else { self::address(other.as_text()?) };
            address.map(|address| {
                Val::Bool(address.is_ipv4() == start.is_ipv4() && masked(address, *length) == masked(*start, *length))
            })
        }
        ("containsCIDR", [Val::Network(start, length), other]) => {
            let inner = match other {
                Val::Network(start, length) => Ok((*start, *length)),
                other => network(other.as_text()?),
            };
            inner.map(|(address, narrow)| {
                let is_same =
                    address.is_ipv4() == start.is_ipv4() && masked(address, *length) == masked(*start, *length);
                Val::Bool(is_same && narrow >= *length)
            })
        }
        _ => return None,
    };
    Some(result)
}

fn of_address<'a>(name: &str, address: IpAddr) -> Option<Result<'a>> {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.segments()[0] & 0xffc0 == 0xfe80,
    };
    let is = match name {
        "family" => return Some(Ok(Val::Int(if address.is_ipv4() { 4 } else { 6 }))),
        "isUnspecified" => address.is_unspecified(),
        "isLoopback" => address.is_loopback(),
        "isLinkLocalUnicast" => is_link_local,
        "isLinkLocalMulticast" => match address {
            IpAddr::V4(address) => address.octets()[..3] == [224, 0, 0],
            IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
        },
        "isGlobalUnicast" => {
            let is_broadcast = matches!(address, IpAddr::V4(address) if address.is_broadcast());
            !(address.is_unspecified()
                || address.is_loopback()
                || address.is_multicast()
                || is_link_local
                || is_broadcast)
        }
        _ => return None,
    };
    Some(Ok(Val::Bool(is)))
}
