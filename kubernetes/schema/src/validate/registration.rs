//! Validation of APIService (`kube-aggregator/pkg/apis/apiregistration/validation`).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::at::At;
use super::{formats, internal, meta, signer};

pub fn api_service(service: At<'_>) {
    let spec = service.at("spec");
    let (group, version) = (spec.at("group"), spec.at("version"));
    meta::plain_created(service.at("metadata"), false, formats::path_segment);
    let (name, wanted) = (service.at("metadata").at("name"), format!("{}.{}", version.text(), group.text()));
    if !name.is_empty() && formats::path_segment(name.text()).is_empty() && name.text() != wanted {
        name.invalid(&format!("must be `spec.version+\".\"+spec.group`: {wanted:?}"));
    }
    if group.is_empty() && version.text() != "v1" {
        group.required("only v1 may have an empty group and it better be legacy kube");
    }
    group.if_set(formats::dns_subdomain);
    version.checked(formats::dns1035_label);
    for (name, most) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
        let priority = spec.at(name);
        if !(1..=most).contains(&priority.int()) {
            priority.invalid_as(priority.int(), &format!("must be positive and less than {most}"));
        }
    }
    let (target, bundle, insecure) = (spec.at("service"), spec.at("caBundle"), spec.at("insecureSkipTLSVerify"));
    if !target.is_set() {
        if !bundle.is_empty() {
            let length = STANDARD.decode(bundle.text()).map_or(0, |bytes| bytes.len());
            bundle.invalid_as(format!("{length} bytes"), "local APIServices may not have a caBundle");
        }
        if insecure.flag() {
            insecure.invalid("local APIServices may not have insecureSkipTLSVerify");
        }
        return;
    }
    target.needs(&["namespace", "name"]);
    let faults = formats::port(target.at("port").int());
    if !faults.is_empty() {
        target.at("port").invalid(&format!("port is not valid: {}", faults.join(", ")));
    }
    if insecure.flag() && !bundle.is_empty() {
        insecure.invalid("may not be true if caBundle is present");
    }
}

pub fn api_service_status(service: At<'_>) {
    for condition in service.at("status").at("conditions").items() {
        condition.at("status").one_of(&["True", "False", "Unknown"]);
    }
}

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
pub fn signing_request(request: At<'_>, old: Option<At<'_>>, part: &str) {
    meta::created(request.at("metadata"), false, |_| Vec::new());
    let (spec, conditions) = (request.at("spec"), request.at("status").at("conditions"));
    let pem = STANDARD.decode(spec.at("request").text()).unwrap_or_default();
    if !String::from_utf8_lossy(&pem).contains("-----BEGIN CERTIFICATE REQUEST-----") {
        let request = spec.at("request");
        request.invalid_as(request.value.clone(), "PEM block type must be CERTIFICATE REQUEST");
    }
    spec.at("usages").need();
    let mut seen: Vec<&str> = Vec::new();
    for usage in spec.at("usages").items() {
        usage.one_of(&USAGES);
        if seen.contains(&usage.text()) {
            usage.duplicate();
        }
        seen.push(usage.text());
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
    let mut kinds: Vec<&str> = Vec::new();
    for condition in conditions.items() {
        let (kind, status) = (condition.at("type"), condition.at("status"));
        kind.need();
        let is_final = ["Approved", "Denied", "Failed"].contains(&kind.text());
        if status.need() {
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
        if kinds.contains(&kind.text()) {
            kind.duplicate();
        }
        kinds.push(kind.text());
    }
    if let Some(old) = old {
        request_kept(request, old, part);
        meta::updated(request.at("metadata"), old.at("metadata"));
    }
}

fn request_kept(request: At<'_>, old: At<'_>, part: &str) {
    let (status, before) = (request.at("status"), old.at("status"));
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
    for kind in ["Approved", "Denied"].into_iter().filter(|_| part != "approval") {
        let (new, was) = (of(status, kind), of(before, kind));
        if new.len() > was.len() {
            conditions.forbidden(&format!("updates may not add a condition of type {kind:?}"));
        } else if new.len() == was.len() && new != was {
            conditions.forbidden(&format!("updates may not modify a condition of type {kind:?}"));
        }
    }
    let (certificate, was) = (status.at("certificate"), before.at("certificate"));
    if certificate.text() != was.text() {
        if part != "status" {
            certificate.forbidden("updates may not set certificate content");
        } else if !was.is_empty() {
            certificate.forbidden("updates may not modify existing certificate content");
        }
    }
}

pub fn trust_bundle(bundle: At<'_>, old: Option<At<'_>>) {
    let (spec, name) = (bundle.at("spec"), bundle.at("metadata").at("name"));
    meta::created(bundle.at("metadata"), false, |_| Vec::new());
    name.each(signer::bundle_name(spec.at("signerName").text(), name.text()));
    if !spec.at("signerName").is_empty() {
        signer::signer_name(spec.at("signerName"));
    }
    if let Some(old) = old {
        meta::updated(bundle.at("metadata"), old.at("metadata"));
        spec.at("signerName").unchanged_text(old.at("spec").at("signerName"));
    }
    let trust = spec.at("trustBundle");
    if old.is_some_and(|old| old.at("spec").at("trustBundle").value == trust.value) {
        return;
    }
    if trust.len() > 1 << 20 {
        trust.too_long(1 << 20);
    } else if !trust.text().contains("-----BEGIN CERTIFICATE-----") {
        trust.invalid_as("<value omitted>", "at least one trust anchor must be provided");
    }
}

pub fn lease_candidate(candidate: At<'_>, old: Option<At<'_>>) {
    match old {
        Some(old) => meta::updated(candidate.at("metadata"), old.at("metadata")),
        None => meta::created(candidate.at("metadata"), true, formats::config_key),
    }
    let spec = candidate.at("spec");
    spec.at("leaseName").need();
    let number = |at: At<'_>| -> Option<Vec<u64>> {
        let plain = at.text().split(['-', '+']).next().unwrap_or("");
        let parts: Vec<u64> = plain.split('.').map(|part| part.parse().ok()).collect::<Option<Vec<u64>>>()?;
        (parts.len() == 3).then_some(parts)
    };
    let (emulated, binary, strategy) = (spec.at("emulationVersion"), spec.at("binaryVersion"), spec.at("strategy"));
    if !emulated.is_empty() && number(emulated).is_none() {
        emulated.invalid("must be a valid semantic version");
    }
    if binary.need() && number(binary).is_none() {
        binary.invalid("must be a valid semantic version");
    }
    if number(binary).zip(number(emulated)).is_some_and(|(binary, emulated)| binary < emulated) {
        binary.invalid("must be greater than or equal to `emulationVersion`");
    }
    if strategy.need() {
        if strategy.text() == "OldestEmulationVersion" {
            if emulated.is_empty() {
                emulated.required("must be specified when `strategy` is 'OldestEmulationVersion'");
            }
        } else if strategy.text().contains('/') {
            strategy.under(strategy, "strategy").checked(formats::qualified_name);
        } else {
            strategy.under(strategy, "strategy").unsupported(&["OldestEmulationVersion"]);
        }
    }
    if let Some(old) = old {
        spec.at("leaseName").unchanged_text(old.at("spec").at("leaseName"));
    }
}

pub fn storage_migration(migration: At<'_>, old: Option<At<'_>>) {
    meta::created(migration.at("metadata"), false, formats::dns_subdomain);
    let resource = migration.at("spec").at("resource");
    let (name, group) = (resource.at("resource"), resource.at("group"));
    let faults = formats::dns1035_label(name.text());
    if name.is_empty() {
        name.required("resource is required to be set");
    } else if !faults.is_empty() {
        name.invalid(&faults.join(","));
    }
    let faults = formats::dns_subdomain(group.text());
    if !group.is_empty() && !faults.is_empty() {
        group.invalid(&faults.join(","));
    }
    if let Some(old) = old {
        meta::updated(migration.at("metadata"), old.at("metadata"));
        let kind = "storagemigration.k8s.io/v1.StorageVersionMigrationSpec";
        internal::unchanged(migration.at("spec"), old.at("spec"), kind);
    }
}
