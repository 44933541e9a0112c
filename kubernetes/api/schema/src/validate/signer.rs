//! Validation of signer names and ClusterTrustBundle names.

use super::at::At;
use super::formats::{self, Messages};
use crate::go_format::quote;

pub fn is_kubernetes(name: &str) -> bool {
    let host = name.split('/').next().unwrap_or("");
    host == "kubernetes.io" || host.ends_with(".kubernetes.io")
}

/// Validates a signer name such as `example.com/signer-name`.
pub fn signer_name(at: At<'_>) {
    if !at.require() {
        return;
    }
    let Some((domain, path)) = at.text().split_once('/').filter(|(_, path)| !path.contains('/')) else {
        return at.invalid("must be a fully qualified domain and path of the form 'example.com/signer-name'");
    };
    if domain.len() > 253 {
        at.too_long(253);
    }
    let labels = |text: &'_ str, format: fn(&str) -> Messages| {
        if let Some(label) = text.split('.').find(|label| !format(label).is_empty()) {
            for error in format(label) {
                at.invalid_as(text, &format!("validating label {}: {error}", quote(label)));
            }
        }
    };
    labels(domain, formats::dns_label);
    if !domain.contains('.') {
        at.invalid_as(domain, "should be a domain with at least two segments separated by dots");
    }
    labels(path, formats::dns_subdomain);
    if at.len() > 253 + 253 + 63 + 2 {
        at.too_long(253 + 253 + 63 + 2);
    }
}

/// Validates a ClusterTrustBundle's name, which is prefixed with the signer name if there is one.
pub fn bundle_name(signer: &str, name: &str) -> Messages {
    if signer.is_empty() {
        if name.contains(':') {
            return vec!["ClusterTrustBundle without signer name must not have \":\" in its name".to_owned()];
        }
        return formats::dns_subdomain(name);
    }
    let start = format!("{}:", signer.replace('/', ":"));
    match name.strip_prefix(&start) {
        Some(rest) => formats::dns_subdomain(rest),
        None => vec![format!("ClusterTrustBundle for signerName {signer} must be named with prefix {start}")],
    }
}
