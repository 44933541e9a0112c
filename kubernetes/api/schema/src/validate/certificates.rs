//! Validation of CertificateSigningRequest and ClusterTrustBundle (`pkg/apis/certificates/validation`).

use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::at::At;
use super::{meta, signer};

const USAGES: [&str; 23] = [
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

/// Validates a CertificateSigningRequest that is written through `subresource`.
pub fn signing_request(request: At<'_>, old: Option<At<'_>>, subresource: &str) {
    meta::create(request.at("metadata"), false, |_| Vec::new());
    let spec = request.at("spec");
    let conditions = request.at("status").at("conditions");
    let pem = STANDARD.decode(spec.at("request").text()).unwrap_or_default();
    if !String::from_utf8_lossy(&pem).contains("-----BEGIN CERTIFICATE REQUEST-----") {
        let request = spec.at("request");
        request.invalid_as(request.value.clone(), "PEM block type must be CERTIFICATE REQUEST");
    }
    spec.at("usages").require();
    let mut seen: HashSet<&str> = HashSet::new();
    for usage in spec.at("usages").items() {
        usage.one_of(&USAGES);
        if !seen.insert(usage.text()) {
            usage.duplicate();
        }
    }
    if spec.at("signerName").text() == "kubernetes.io/legacy-unknown" {
        spec.at("signerName").invalid("the legacy signerName is not allowed via this API version");
    } else {
        signer::signer_name(spec.at("signerName"));
    }
    let seconds = spec.at("expirationSeconds");
    if seconds.is_set() && seconds.int() < 600 {
        seconds.invalid("may not specify a duration less than 600 seconds (10 minutes)");
    }
    let mut kinds: HashSet<&str> = HashSet::new();
    for condition in conditions.items() {
        let kind = condition.at("type");
        let status = condition.at("status");
        kind.require();
        let is_final = ["Approved", "Denied", "Failed"].contains(&kind.text());
        if status.require() {
            status.one_of(if is_final { &["True"][..] } else { &["False", "True", "Unknown"][..] });
        }
        let other = match kind.text() {
            "Approved" => "Denied",
            "Denied" => "Approved",
            _ => "",
        };
        if kinds.contains(&other) {
            conditions.invalid_as(kind.text(), "Approved and Denied conditions are mutually exclusive");
        }
        if !kinds.insert(kind.text()) {
            kind.duplicate();
        }
    }
    if let Some(old) = old {
        signing_request_update(request, old, subresource);
        meta::update(request.at("metadata"), old.at("metadata"));
    }
}

fn signing_request_update(request: At<'_>, old: At<'_>, subresource: &str) {
    let status = request.at("status");
    let before = old.at("status");
    let conditions = status.at("conditions");
    let of = |status: At<'_>, kind: &str| -> Vec<serde_json::Value> {
        let conditions = status.at("conditions");
        let found = conditions.items().filter(|condition| condition.at("type").text() == kind);
        found.map(|condition| condition.value.clone()).collect()
    };
    for kind in ["Approved", "Denied", "Failed"] {
        if of(status, kind).len() < of(before, kind).len() {
            conditions.forbidden(&format!("updates may not remove a condition of type {kind:?}"));
        }
    }
    for kind in ["Approved", "Denied"].into_iter().filter(|_| subresource != "approval") {
        let new = of(status, kind);
        let was = of(before, kind);
        if new.len() > was.len() {
            conditions.forbidden(&format!("updates may not add a condition of type {kind:?}"));
        } else if new.len() == was.len() && new != was {
            conditions.forbidden(&format!("updates may not modify a condition of type {kind:?}"));
        }
    }
    let certificate = status.at("certificate");
    let was = before.at("certificate");
    if certificate.text() != was.text() {
        if subresource != "status" {
            certificate.forbidden("updates may not set certificate content");
        } else if !was.is_empty() {
            certificate.forbidden("updates may not modify existing certificate content");
        }
    }
}

pub fn trust_bundle(bundle: At<'_>, old: Option<At<'_>>) {
    let spec = bundle.at("spec");
    let name = bundle.at("metadata").at("name");
    meta::create(bundle.at("metadata"), false, |_| Vec::new());
    name.each(signer::bundle_name(spec.at("signerName").text(), name.text()));
    if !spec.at("signerName").is_empty() {
        signer::signer_name(spec.at("signerName"));
    }
    if let Some(old) = old {
        meta::update(bundle.at("metadata"), old.at("metadata"));
        spec.at("signerName").immutable_string(old.at("spec").at("signerName"));
    }
    let trust = spec.at("trustBundle");
    if old.is_some_and(|old| old.at("spec").at("trustBundle").value == trust.value) {
        return;
    }
    if trust.len() > 1 << 20 {
        trust.too_long(1 << 20);
    } else if !trust.text().contains("-----BEGIN ") {
        trust.invalid_as("<value omitted>", "at least one trust anchor must be provided");
    }
}
