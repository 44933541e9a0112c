//! Whether a certificate is for a host. Only alternative names count, never the common name.

use std::net::IpAddr;

use rustls::{CertificateError, Error, pki_types::ServerName};

use super::{certificate::Certificate, extensions::AltNames, quoted};

/// How many of a certificate's names an error lists.
const LISTED_MAX: usize = 100;

pub fn verify(certificate: &Certificate<'_>, host: &str) -> Result<(), Error> {
    let names = &certificate.extensions.alt_names;
    let unbracketed = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    let is_match = match unbracketed.parse::<IpAddr>() {
        Ok(wanted) => addresses(names).any(|address| address.to_canonical() == wanted.to_canonical()),
        Err(_) => names.dns_names.iter().any(|pattern| matches(pattern, host.as_bytes())),
    };
    if is_match {
        return Ok(());
    }
    let expected = ServerName::try_from(host).map_err(|_| CertificateError::NotValidForName)?.to_owned();
    let dns_names = names.dns_names.iter().map(|name| format!("DnsName({})", quoted(name)));
    let presented = dns_names.chain(addresses(names).map(|address| format!("IpAddress({address})")));
    Err(CertificateError::NotValidForNameContext { expected, presented: presented.take(LISTED_MAX).collect() }.into())
}

fn addresses(names: &AltNames<'_>) -> impl Iterator<Item = IpAddr> {
    names.addresses.iter().filter_map(|bytes| address(bytes))
}

pub fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// A wildcard stands for the whole first label. Names that are not host names match only if they are equal.
fn matches(pattern: &[u8], host: &[u8]) -> bool {
    let relative = host.strip_suffix(b".").unwrap_or(host);
    let wildcard_parent = pattern.strip_prefix(b"*.");
    if !is_host_name(relative) || !is_host_name(wildcard_parent.unwrap_or(pattern)) {
        return !relative.is_empty() && pattern.eq_ignore_ascii_case(host);
    }
    let parent = relative.splitn(2, |byte| *byte == b'.').nth(1);
    match wildcard_parent {
        Some(wanted) => parent.is_some_and(|parent| parent.eq_ignore_ascii_case(wanted)),
        None => pattern.eq_ignore_ascii_case(relative),
    }
}

fn is_host_name(name: &[u8]) -> bool {
    name.split(|byte| *byte == b'.').all(|label| {
        let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
        !matches!(label, [] | [b'-', ..]) && label.iter().all(is_allowed)
    })
}

/// The looser syntax of the domains that name constraints apply to. It includes the empty one.
pub fn is_domain(name: &[u8]) -> bool {
    let has_empty_label = name.split(|byte| *byte == b'.').any(<[u8]>::is_empty);
    name.is_empty() || (!has_empty_label && name.iter().all(u8::is_ascii_graphic))
}
