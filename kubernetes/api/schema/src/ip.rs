//! Parses IP addresses and CIDRs as leniently as upstream does.

use std::net::IpAddr;

/// Parses an address like upstream's `ParseIPSloppy`: IPv4 octets may have leading zeros.
pub fn parse(text: &str) -> Option<IpAddr> {
    if let Ok(address) = text.parse() {
        return Some(address);
    }
    let (start, last) = text.rsplit_once(':').map_or(("", text), |(_, last)| (&text[..text.len() - last.len()], last));
    let parts: Vec<String> = last
        .split('.')
        .map(|part| {
            part.bytes().all(|byte| byte.is_ascii_digit()).then(|| part.parse::<u8>().ok().map(|n| n.to_string()))?
        })
        .collect::<Option<_>>()?;
    format!("{start}{}", parts.join(".")).parse().ok()
}

/// Parses a CIDR such as `10.0.0.0/8` into its address and prefix length.
pub fn parse_cidr(text: &str) -> Option<(IpAddr, u8)> {
    let (address, length) = text.split_once('/')?;
    let address = parse(address)?;
    let length: u8 = length.bytes().all(|byte| byte.is_ascii_digit()).then(|| length.parse().ok())??;
    (length <= if address.is_ipv4() { 32 } else { 128 }).then_some((address, length))
}
