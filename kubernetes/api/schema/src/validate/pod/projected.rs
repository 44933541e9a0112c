//! Validation of projected volumes.

use std::collections::HashSet;

use super::Options;
use super::volume::{downward_file, key_to_path, local_path, mode};
use crate::validate::at::At;
use crate::validate::pod_certificate::{lifetime_seconds_max, user_annotations};
use crate::validate::{meta, signer};

pub fn sources(at: At<'_>, options: &Options<'_>) {
    mode(at.at("defaultMode"));
    let mut paths: HashSet<&str> = HashSet::new();
    for source in at.at("sources").items() {
        let mut count = 0;
        for kind in ["secret", "configMap"] {
            let from = source.at(kind);
            if !from.is_set() {
                continue;
            }
            count += 1;
            from.require_all(&["name"]);
            for item in from.at("items").items() {
                key_to_path(item);
                let path = item.at("path").text();
                if !path.is_empty() && !paths.insert(path) {
                    at.invalid_as(from.at("name").text(), "conflicting duplicate paths");
                }
            }
        }
        let take = |path: &'_ str, taken: bool| {
            if taken {
                at.invalid_as(path, "conflicting duplicate paths");
            }
        };
        let downward = source.at("downwardAPI");
        if downward.is_set() {
            count += 1;
            for file in downward.at("items").items() {
                downward_file(file, downward);
                let path = file.at("path").text();
                take(path, !path.is_empty() && !paths.insert(path));
            }
        }
        let token = source.at("serviceAccountToken");
        if token.is_set() {
            count += 1;
            service_account_token(token, at, options);
        }
        let bundle = source.at("clusterTrustBundle");
        if bundle.is_set() {
            count += 1;
            trust_bundle(bundle);
            let path = bundle.at("path");
            path.require();
            local_path(path);
            take(path.text(), !paths.insert(path.text()));
        }
        let certificate = source.at("podCertificate");
        if certificate.is_set() {
            count += 1;
            pod_certificate(certificate);
            let names = ["credentialBundlePath", "keyPath", "certificateChainPath"];
            let written = names.into_iter().map(|name| certificate.at(name)).filter(|path| !path.is_empty());
            let mut has_path = false;
            for path in written {
                has_path = true;
                local_path(path);
                take(path.text(), !paths.insert(path.text()));
            }
            if !has_path {
                certificate.required("specify at least one of credentialBundlePath, keyPath, and certificateChainPath");
            }
        }
        if count > 1 {
            source.forbidden("may not specify more than 1 volume type per source");
        }
    }
}

fn service_account_token<'a>(token: At<'a>, volume: At<'a>, options: &Options<'_>) {
    let seconds = token.at("expirationSeconds");
    if seconds.int() < 600 {
        seconds.invalid_as(seconds.int(), "may not specify a duration less than 10 minutes");
    }
    if seconds.int() > 1 << 32 {
        seconds.invalid("may not specify a duration larger than 2^32 seconds");
    }
    let path = token.at("path").under(volume, "path");
    if path.require() && !options.allows_any_token_path() {
        local_path(path);
    }
}

fn trust_bundle(at: At<'_>) {
    let name = at.at("name");
    let signer_name = at.at("signerName");
    let selector = at.at("labelSelector");
    match (name.is_set(), signer_name.is_set()) {
        (true, true) => at.invalid("only one of name and signerName may be used"),
        (true, false) => {
            if name.is_empty() {
                name.required("must be a valid object name");
            }
            let of_signer =
                name.text().rsplit_once(':').map(|(signer, _)| signer.replace(':', "/")).unwrap_or_default();
            for error in signer::bundle_name(&of_signer, name.text()) {
                name.invalid(&format!("not a valid clustertrustbundlename: {error}"));
            }
            if selector.is_set() {
                selector.invalid("labelSelector must be unset if name is specified");
            }
        }
        (false, true) => {
            if signer_name.is_empty() {
                signer_name.required("must be a valid signer name");
            }
            signer::signer_name(signer_name);
            meta::label_selector(selector, meta::Options::default());
        }
        (false, false) => at.required("either name or signerName must be specified"),
    }
}

fn pod_certificate(at: At<'_>) {
    signer::signer_name(at.at("signerName"));
    user_annotations(at.at("userAnnotations"));
    at.at("keyType").one_of(&["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"]);
    let seconds = at.at("maxExpirationSeconds");
    if seconds.is_set() {
        if seconds.int() < 3600 {
            seconds.invalid("if provided, maxExpirationSeconds must be >= 3600");
        }
        let max = lifetime_seconds_max(at.at("signerName").text());
        if seconds.int() > max {
            seconds.invalid(&format!("if provided, maxExpirationSeconds must be <= {max}"));
        }
    }
}
