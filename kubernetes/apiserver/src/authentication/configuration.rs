//! `AuthenticationConfiguration`: issuers of tokens, and who is let in without any credential.

use std::collections::HashSet;

use http::Uri;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde::Deserialize;

use super::claims::{self, CLAIMS, USER};
use crate::config::file::{Faults, parse};

/// What `--authentication-config` names.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Configuration {
    pub jwt: Vec<Entry>,
    pub anonymous: Option<Anonymous>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Anonymous {
    pub enabled: bool,
    /// Only for one of these paths, if there are any.
    pub conditions: Vec<Condition>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Condition {
    pub path: String,
}

/// An issuer, and what its tokens say.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub struct Entry {
    pub issuer: Place,
    pub claim_validation_rules: Vec<Rule>,
    pub claim_mappings: Mappings,
    pub user_validation_rules: Vec<Rule>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub struct Place {
    pub url: String,
    #[serde(rename = "discoveryURL")]
    pub discovery_url: String,
    /// PEM.
    pub certificate_authority: String,
    pub audiences: Vec<String>,
    pub audience_match_policy: String,
    pub egress_selector_type: String,
}

/// A claim with the value that it must have; or an expression that must be true.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub struct Rule {
    pub claim: String,
    pub required_value: String,
    pub expression: String,
    pub message: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Mappings {
    pub username: Mapping,
    pub groups: Mapping,
    pub uid: Mapping,
    pub extra: Vec<Extra>,
}

/// A claim, and what is put before its value; or an expression.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Mapping {
    pub claim: String,
    pub prefix: Option<String>,
    pub expression: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub struct Extra {
    pub key: String,
    pub value_expression: String,
}

const VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];
const ISSUERS_MAX: usize = 64;
const EMAIL: &str = "claims.email_verified must be used in claimMappings.username.expression or \
                     claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used \
                     in claimMappings.username.expression";

impl Configuration {
    /// Reads a file's text. `own`: the issuers of service accounts' tokens.
    pub fn read(text: &[u8], own: &[String]) -> Result<Configuration, String> {
        let read: Configuration = parse(text, "AuthenticationConfiguration", &VERSIONS)?;
        read.check(own).map_err(|why| format!("invalid authentication configuration: {why}"))?;
        Ok(read)
    }

    pub fn check(&self, own: &[String]) -> Result<(), String> {
        let mut faults = Faults::default();
        if self.jwt.len() > ISSUERS_MAX {
            return Err(format!("jwt: Too many: {}: must have at most {ISSUERS_MAX} items", self.jwt.len()));
        }
        let (mut urls, mut discoveries) = (HashSet::new(), HashSet::new());
        for (at, entry) in self.jwt.iter().enumerate() {
            let (place, issuer) = (format!("jwt[{at}]"), &entry.issuer);
            entry.check(&mut faults, &place, own);
            if !urls.insert(&issuer.url) {
                faults.duplicate(&format!("{place}.issuer.url"), &issuer.url);
            }
            if !issuer.discovery_url.is_empty() && !discoveries.insert(&issuer.discovery_url) {
                faults.duplicate(&format!("{place}.issuer.discoveryURL"), &issuer.discovery_url);
            }
        }
        if self.anonymous.as_ref().is_some_and(|anonymous| !anonymous.enabled && !anonymous.conditions.is_empty()) {
            let why = "enabled should be set to true when conditions are defined";
            faults.invalid_value("anonymous.conditions", "[]", why);
        }
        faults.finish()
    }
}

fn check_url(faults: &mut Faults, place: &str, url: &str) {
    let without_user = url.split_once("://").map_or(url, |(_, rest)| rest).split('/').next().unwrap_or("");
    if url.parse::<Uri>().is_err() {
        faults.invalid(place, url, format!("parse {url:?}: invalid URL"));
    }
    if !url.starts_with("https://") {
        faults.invalid(place, url, "URL scheme must be https");
    }
    if without_user.contains('@') {
        faults.invalid(place, url, "URL must not contain a username or password");
    }
    for (mark, what) in [('?', "query"), ('#', "fragment")] {
        if url.split_once(mark).is_some_and(|(_, rest)| !rest.is_empty()) {
            faults.invalid(place, url, format!("URL must not contain a {what}"));
        }
    }
}

impl Place {
    fn check(&self, faults: &mut Faults, place: &str, own: &[String]) {
        let at = |field: &str| format!("{place}.{field}");
        if self.url.is_empty() {
            faults.required(&at("url"), "");
        } else {
            if own.contains(&self.url) {
                let why = format!("URL must not overlap with disallowed issuers: [{}]", own.join(" "));
                faults.invalid(&at("url"), &self.url, why);
            }
            check_url(faults, &at("url"), &self.url);
        }
        if !self.discovery_url.is_empty() {
            if self.url.trim_end_matches('/') == self.discovery_url.trim_end_matches('/') {
                faults.invalid(&at("discoveryURL"), &self.discovery_url, "discoveryURL must be different from URL");
            }
            check_url(faults, &at("discoveryURL"), &self.discovery_url);
        }
        let (audiences, policy) = (at("audiences"), self.audience_match_policy.as_str());
        if self.audiences.is_empty() {
            faults.required(&audiences, format!("at least one {audiences} is required"));
        }
        for (index, audience) in self.audiences.iter().enumerate() {
            if audience.is_empty() {
                faults.required(&format!("{audiences}[{index}]"), "");
            }
            if self.audiences[..index].contains(audience) {
                faults.duplicate(&format!("{audiences}[{index}]"), audience);
            }
        }
        match (self.audiences.len(), policy) {
            (0, _) | (1, "") | (_, "MatchAny") => {}
            (1, _) => {
                let why = "audienceMatchPolicy must be empty or MatchAny for single audience";
                faults.invalid(&at("audienceMatchPolicy"), policy, why);
            }
            _ => {
                let why = "audienceMatchPolicy must be MatchAny for multiple audiences";
                faults.invalid(&at("audienceMatchPolicy"), policy, why);
            }
        }
        let authority = self.certificate_authority.as_bytes();
        if !authority.is_empty() && CertificateDer::pem_slice_iter(authority).next().is_none_or(|first| first.is_err())
        {
            let why = "data does not contain any valid RSA or ECDSA certificates";
            faults.invalid(&at("certificateAuthority"), "<omitted>", why);
        }
        if !["", "controlplane", "cluster"].contains(&self.egress_selector_type.as_str()) {
            let why = "egress selector must be either controlplane or cluster";
            faults.invalid(&at("egressSelectorType"), &self.egress_selector_type, why);
        }
    }
}

/// Whether an expression reads this claim.
fn reads(expression: &str, claim: &str) -> bool {
    ["claims.", "claims.?"].iter().any(|start| {
        let name = format!("{start}{claim}");
        let is_part = |c: char| c.is_alphanumeric() || c == '_';
        expression.match_indices(&name).any(|(at, _)| !expression[at + name.len()..].starts_with(is_part))
    })
}

impl Entry {
    fn check(&self, faults: &mut Faults, place: &str, own: &[String]) {
        self.issuer.check(faults, &format!("{place}.issuer"), own);
        self.check_rules(faults, &format!("{place}.claimValidationRules"));
        let mappings = format!("{place}.claimMappings");
        self.claim_mappings.check(faults, &mappings);
        let username = &self.claim_mappings.username.expression;
        let extra = self.claim_mappings.extra.iter().map(|extra| &extra.value_expression);
        let mut others = self.claim_validation_rules.iter().map(|rule| &rule.expression).chain(extra).chain([username]);
        if reads(username, "email") && !others.any(|expression| reads(expression, "email_verified")) {
            faults.invalid(&format!("{mappings}.username.expression"), username, EMAIL);
        }
        for (at, rule) in self.user_validation_rules.iter().enumerate() {
            let place = format!("{place}.userValidationRules[{at}].expression");
            let is_known = |known: &Rule| known.expression == rule.expression;
            if rule.expression.is_empty() {
                faults.required(&place, "");
            } else if self.user_validation_rules[..at].iter().any(is_known) {
                faults.duplicate(&place, &rule.expression);
            } else if let Err(why) = claims::read(&rule.expression, USER, &["bool"]) {
                faults.invalid(&place, &rule.expression, why);
            }
        }
    }

    fn check_rules(&self, faults: &mut Faults, place: &str) {
        for (at, rule) in self.claim_validation_rules.iter().enumerate() {
            let (place, before) = (format!("{place}[{at}]"), &self.claim_validation_rules[..at]);
            match (rule.claim.as_str(), rule.expression.as_str()) {
                ("", "") => faults.required(&place, "claim or expression is required"),
                ("", expression) => {
                    if !rule.required_value.is_empty() {
                        let why = "may not be specified when expression is set";
                        faults.invalid(&format!("{place}.requiredValue"), &rule.required_value, why);
                    }
                    let place = format!("{place}.expression");
                    if before.iter().any(|known| known.expression == expression) {
                        faults.duplicate(&place, expression);
                    } else if let Err(why) = claims::read(expression, CLAIMS, &["bool"]) {
                        faults.invalid(&place, expression, why);
                    }
                }
                (claim, "") => {
                    if !rule.message.is_empty() {
                        let why = "may not be specified when claim is set";
                        faults.invalid(&format!("{place}.message"), &rule.message, why);
                    }
                    if before.iter().any(|known| known.claim == claim) {
                        faults.duplicate(&format!("{place}.claim"), claim);
                    }
                }
                (claim, _) => faults.invalid(&place, claim, "claim and expression can't both be set"),
            }
        }
    }
}

impl Mappings {
    fn check(&self, faults: &mut Faults, place: &str) {
        self.username.check(faults, &format!("{place}.username"), true);
        self.groups.check(faults, &format!("{place}.groups"), true);
        self.uid.check(faults, &format!("{place}.uid"), false);
        if self.username.claim.is_empty() && self.username.expression.is_empty() {
            faults.required(&format!("{place}.username"), "claim or expression is required");
        }
        for (at, extra) in self.extra.iter().enumerate() {
            let (place, key) = (format!("{place}.extra[{at}]"), format!("{place}.extra[{at}].key"));
            let domain = extra.key.split_once('/').map_or("", |(domain, _)| domain);
            if extra.key.is_empty() {
                faults.required(&key, "");
            } else if domain.is_empty() {
                let why = "must be a domain-prefixed path (such as \"acme.io/foo\")";
                faults.invalid(&key, &extra.key, why);
            }
            if extra.key != extra.key.to_lowercase() {
                faults.invalid(&key, &extra.key, "must be lowercase");
            }
            if ["kubernetes.io", "k8s.io"].iter().any(|own| domain == *own || domain.ends_with(&format!(".{own}"))) {
                let why = "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use";
                faults.invalid(&key, &extra.key, why);
            }
            let place = format!("{place}.valueExpression");
            if self.extra[..at].iter().any(|known| known.key == extra.key) {
                faults.duplicate(&key, &extra.key);
            } else if extra.value_expression.is_empty() {
                faults.required(&place, "");
            } else if let Err(why) = claims::read(&extra.value_expression, CLAIMS, &[]) {
                faults.invalid(&place, &extra.value_expression, why);
            }
        }
    }
}

impl Mapping {
    fn check(&self, faults: &mut Faults, place: &str, has_prefix: bool) {
        let place_of = |field: &str| format!("{place}.{field}");
        match (self.claim.as_str(), self.expression.as_str()) {
            ("", "") => {}
            (_, "") if has_prefix && self.prefix.is_none() => {
                let why = "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
                faults.required(&place_of("prefix"), why);
            }
            (_, "") => {}
            ("", expression) => {
                if let Some(prefix) = &self.prefix {
                    faults.invalid(&place_of("prefix"), prefix, "may not be specified when expression is set");
                }
                if let Err(why) = claims::read(expression, CLAIMS, &[]) {
                    faults.invalid(&place_of("expression"), expression, why);
                }
            }
            _ => faults.invalid(place, "", "claim and expression can't both be set"),
        }
    }
}
