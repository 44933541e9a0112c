//! The formats of names, labels, ports and other short strings (`apimachinery/pkg/util/validation`).
//!
//! The checks of a plain string are re-exported. Those defined here report their errors at a field.

use super::at::At;
pub use crate::formats::*;

/// Validates a domain-prefixed path such as `example.com/name`, the format of controller names.
pub fn domain_prefixed_path(at: At<'_>) {
    if !at.require() {
        return;
    }
    let Some((host, path)) = at.text().split_once('/').filter(|(host, path)| !host.is_empty() && !path.is_empty())
    else {
        return at.invalid("must be a domain-prefixed path (such as \"acme.io/foo\")");
    };
    dns_subdomain(host).iter().for_each(|error| at.invalid_as(host, error));
    if !path.chars().all(|c| c.is_ascii_alphanumeric() || r"/-._~%!$&'()*+,;=:".contains(c)) {
        at.invalid_as(path, &pattern("Invalid path", r"[A-Za-z0-9/\-._~%!$&'()*+,;=:]+", &[]));
    }
}

/// Validates a domain name with at least two labels.
pub fn fully_qualified_domain(at: At<'_>) {
    if !at.require() {
        return;
    }
    let name = at.text().strip_suffix('.').unwrap_or(at.text());
    let errors = dns_subdomain(name);
    if !errors.is_empty() {
        return at.invalid_as(name, &errors.join(","));
    }
    if !name.contains('.') {
        return at.invalid_as(name, "should be a domain with at least two segments separated by dots");
    }
    if let Some(label) = name.split('.').find(|label| !dns_label(label).is_empty()) {
        at.invalid_as(label, &dns_label(label).join(","));
    }
}
