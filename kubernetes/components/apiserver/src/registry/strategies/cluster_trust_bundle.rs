//! Validation of the certificates in a ClusterTrustBundle.

use std::collections::BTreeMap;

use schema::{Cause, Object, ObjectExt};

use super::x509;

/// More errors do not help, and a bundle can have thousands of blocks.
const ERRORS_MAX: usize = 100;

/// A bundle holds distinct CA certificates and nothing else. An unchanged one is not read again.
pub fn anchor_errors(new: &Object, old: Option<&Object>) -> Vec<Cause> {
    let bundle = new.text("/spec/trustBundle");
    if old.is_some_and(|old| old.text("/spec/trustBundle") == bundle) {
        return Vec::new();
    }
    let blocks = pki::pem::blocks(bundle);
    let mut problems = Vec::new();
    let mut indices: BTreeMap<&[u8], Vec<String>> = BTreeMap::new();
    for (index, block) in blocks.iter().enumerate() {
        problems.extend(problem(block).map(|problem| format!("entry {index} {problem}")));
        indices.entry(&block.der).or_default().push(index.to_string());
    }
    if blocks.is_empty() {
        problems.push("at least one trust anchor must be provided".to_owned());
    } else if problems.is_empty() {
        let repeated = indices.values().filter(|indices| indices.len() > 1);
        problems.extend(repeated.map(|indices| format!("duplicate trust anchor (indices [{}])", indices.join(" "))));
    }
    let error = |why: &String| x509::invalid("spec.trustBundle", Some("\"<value omitted>\"".to_owned()), why);
    problems.iter().take(ERRORS_MAX).map(error).collect()
}

fn problem(block: &pki::pem::Block<'_>) -> Option<String> {
    if block.label != "CERTIFICATE" {
        return Some(format!("has bad block type: {}", block.label));
    }
    if block.has_headers {
        return Some("has PEM block headers".to_owned());
    }
    match x509::parse(&block.der) {
        None => Some("does not parse as X.509".to_owned()),
        Some(certificate) if !certificate.is_ca() => Some("does not have the CA bit set".to_owned()),
        Some(_) => None,
    }
}
