//! Validation of Lease and LeaseCandidate (`pkg/apis/coordination/validation`).

use super::at::At;
use super::{formats, meta};

pub fn lease(lease: At<'_>, old: Option<At<'_>>) {
    match old {
        Some(old) => meta::update(lease.at("metadata"), old.at("metadata")),
        None => meta::create(lease.at("metadata"), true, formats::dns_subdomain),
    }
    let spec = lease.at("spec");
    let seconds = spec.at("leaseDurationSeconds");
    let strategy = spec.at("strategy");
    let holder = spec.at("preferredHolder");
    if seconds.is_set() && seconds.int() <= 0 {
        seconds.invalid("must be greater than 0");
    }
    spec.at("leaseTransitions").not_negative();
    if strategy.is_set() {
        let field_path = strategy.under(strategy, "strategy");
        if strategy.text().contains('/') {
            field_path.check_format(formats::qualified_name);
        } else {
            field_path.one_of(&["OldestEmulationVersion"]);
        }
    }
    if !holder.is_empty() && strategy.is_empty() {
        holder.forbidden("may only be specified if `strategy` is defined");
    }
}

pub fn lease_candidate(candidate: At<'_>, old: Option<At<'_>>) {
    match old {
        Some(old) => meta::update(candidate.at("metadata"), old.at("metadata")),
        None => meta::create(candidate.at("metadata"), true, formats::config_key),
    }
    let spec = candidate.at("spec");
    spec.at("leaseName").require();
    let number = |at: At<'_>| -> Option<Vec<u64>> {
        let plain = at.text().split(['-', '+']).next().unwrap_or("");
        let parts: Vec<u64> = plain.split('.').map(|part| part.parse().ok()).collect::<Option<Vec<u64>>>()?;
        (parts.len() == 3).then_some(parts)
    };
    let emulated = spec.at("emulationVersion");
    let binary = spec.at("binaryVersion");
    let strategy = spec.at("strategy");
    if !emulated.is_empty() && number(emulated).is_none() {
        emulated.invalid("must be a valid semantic version");
    }
    if binary.require() && number(binary).is_none() {
        binary.invalid("must be a valid semantic version");
    }
    if number(binary).zip(number(emulated)).is_some_and(|(binary, emulated)| binary < emulated) {
        binary.invalid("must be greater than or equal to `emulationVersion`");
    }
    if strategy.require() {
        if strategy.text() == "OldestEmulationVersion" {
            if emulated.is_empty() {
                emulated.required("must be specified when `strategy` is 'OldestEmulationVersion'");
            }
        } else if strategy.text().contains('/') {
            strategy.under(strategy, "strategy").check_format(formats::qualified_name);
        } else {
            strategy.under(strategy, "strategy").unsupported(&["OldestEmulationVersion"]);
        }
    }
    if let Some(old) = old {
        spec.at("leaseName").immutable_string(old.at("spec").at("leaseName"));
    }
}
