//! URIs among a certificate's names.

use std::net::Ipv4Addr;

use go_url::Url;
use percent_encoding::percent_decode_str;

use super::host::is_domain;

pub struct Uri<'a> {
    pub text: &'a [u8],
    /// What name constraints apply to. A URI without a host, or with an address, has none and so violates them.
    pub domain: Option<String>,
}

impl<'a> Uri<'a> {
    /// `text` is ASCII.
    pub fn parse(text: &'a [u8]) -> Option<Self> {
        let url = Url::parse(str::from_utf8(text).ok()?).ok()?;
        let host = percent_decode_str(url.host).decode_utf8().ok().filter(|host| is_domain(host.as_bytes()))?;
        Some(Self { text, domain: domain(&host).map(str::to_owned) })
    }
}

fn domain(host_and_port: &str) -> Option<&str> {
    let host = match host_and_port.rsplit_once(':') {
        Some((host, _)) if host.contains([':', ']']) => return None,
        Some((host, _)) => host,
        None => host_and_port,
    };
    let is_address = host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok();
    (!host_and_port.is_empty() && !is_address).then_some(host)
}
