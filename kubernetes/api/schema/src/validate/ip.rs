//! Validation of IP addresses and CIDRs. Existing objects may keep spellings that are rejected in new ones.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv6Addr};

use super::at::At;
use crate::go_format::quote;
pub use crate::ip::{parse, parse_cidr};

/// Whether the address is IPv4 or IPv4-mapped IPv6.
pub fn is_ipv4(address: IpAddr) -> bool {
    address.to_canonical().is_ipv4()
}

/// Returns the network address: the host bits are cleared.
pub fn masked(address: IpAddr, length: u8) -> IpAddr {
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

fn is_mapped(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.to_ipv4_mapped().is_some())
}

/// Validates an address in a field that predates strict IP validation. The values in `old` remain valid.
pub fn legacy_address(at: At<'_>, old: &HashSet<&str>) -> bool {
    let text = at.text();
    if old.contains(text) {
        return true;
    }
    legacy_address_error(text).inspect(|detail| at.invalid(detail)).is_none()
}

fn legacy_address_error(text: &str) -> Option<&'static str> {
    match parse(text) {
        None => Some("must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"),
        Some(_) if text.parse::<IpAddr>().is_err() => Some("must not have leading 0s"),
        Some(address) if is_mapped(address) => Some("must not be an IPv4-mapped IPv6 address"),
        Some(_) => None,
    }
}

/// Validates an address that must be in canonical form.
pub fn address(at: At<'_>) -> bool {
    address_error(at.text()).inspect(|detail| at.invalid(detail)).is_none()
}

/// Returns why `text` is not an address in canonical form.
pub fn address_error(text: &str) -> Option<String> {
    if let Some(detail) = legacy_address_error(text) {
        return Some(detail.to_owned());
    }
    let canonical = parse(text)?.to_canonical().to_string();
    (text != canonical).then(|| format!("must be in canonical form ({})", quote(&canonical)))
}

pub fn legacy_cidr(at: At<'_>, text: &str, old: &HashSet<&str>) -> bool {
    if old.contains(text) {
        return true;
    }
    let before = at.count();
    match parse_cidr(text) {
        None => at.invalid_as(text, "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)"),
        Some((address, length)) => {
            let (written, digits) = text.split_once('/').unwrap_or((text, ""));
            if written.parse::<IpAddr>().is_err() || (digits.len() > 1 && digits.starts_with('0')) {
                at.invalid_as(text, "must not have leading 0s in IP or prefix length");
            } else if is_mapped(address) {
                at.invalid_as(text, "must not have an IPv4-mapped IPv6 address");
            } else if masked(address, length) != address {
                at.invalid_as(text, "must not have bits set beyond the prefix length");
            }
        }
    }
    at.count() == before
}

pub fn cidr(at: At<'_>) -> bool {
    if !legacy_cidr(at, at.text(), &HashSet::new()) {
        return false;
    }
    let canonical = parse_cidr(at.text()).map(|(address, length)| format!("{address}/{length}")).unwrap_or_default();
    if at.text() != canonical {
        at.invalid(&format!("must be in canonical form ({})", quote(&canonical)));
    }
    at.text() == canonical
}

/// Whether there are addresses of both IP families.
pub fn is_dual_stack<'a>(texts: impl Iterator<Item = &'a str>) -> bool {
    let families: Vec<bool> = texts.filter_map(parse).map(is_ipv4).collect();
    families.contains(&true) && families.contains(&false)
}

/// Validates an endpoint address, which may not be unspecified, loopback or link-local.
pub fn endpoint_address(at: At<'_>) {
    let text = at.text();
    let Some(address) = parse(text).map(|address| address.to_canonical()) else {
        return at.invalid("must be a valid IP address");
    };
    let is_v6 = |check: fn(&Ipv6Addr) -> bool| matches!(address, IpAddr::V6(address) if check(&address));
    let is_v4 = |check: fn([u8; 4]) -> bool| matches!(address, IpAddr::V4(address) if check(address.octets()));
    if address.is_unspecified() {
        at.invalid(&format!("may not be unspecified ({text})"));
    }
    if address.is_loopback() {
        at.invalid("may not be in the loopback range (127.0.0.0/8, ::1/128)");
    }
    if is_v4(|octets| octets[..2] == [169, 254]) || is_v6(Ipv6Addr::is_unicast_link_local) {
        at.invalid("may not be in the link-local range (169.254.0.0/16, fe80::/10)");
    }
    if is_v4(|octets| octets[..3] == [224, 0, 0]) || is_v6(|address| address.segments()[0] == 0xff02) {
        at.invalid("may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_cidrs_are_parsed_like_upstream() {
        assert_eq!(parse("010.0.0.01"), "10.0.0.1".parse().ok());
        assert_eq!((parse("10.0.0"), parse("10.0.0.256"), parse("a"), parse("")), (None, None, None, None));
        assert_eq!(parse_cidr("10.0.0.0/33"), None);
        assert_eq!(masked("10.1.2.3".parse().unwrap(), 8).to_string(), "10.0.0.0");
        assert!(is_dual_stack(["10.0.0.1", "fd00::1"].into_iter()));
    }
}
