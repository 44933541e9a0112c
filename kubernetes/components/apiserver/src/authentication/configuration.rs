//! `AuthenticationConfiguration`: JWT authenticators and anonymous authentication.

use std::collections::HashSet;

use http::Uri;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde::Deserialize;

use super::claims::{self, CLAIMS, USER};
use super::error::ConfigError;
use crate::config_file::{ErrorList, FileError, parse};

/// The contents of the `--authentication-config` file.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Configuration {
    pub jwt: Vec<JwtAuthenticator>,
    pub anonymous: Option<Anonymous>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Anonymous {
    pub enabled: bool,
    /// If not empty, anonymous requests are allowed only for these paths.
    pub conditions: Vec<Condition>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Condition {
    pub path: String,
}

/// A JWT authenticator: an issuer with its claim mappings and validation rules.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub struct JwtAuthenticator {
    pub issuer: IssuerConfig,
    pub claim_validation_rules: Vec<Rule>,
    pub claim_mappings: Mappings,
    pub user_validation_rules: Vec<Rule>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub struct IssuerConfig {
    pub url: String,
    #[serde(rename = "discoveryURL")]
    pub discovery_url: String,
    /// A PEM bundle.
    pub certificate_authority: String,
    pub audiences: Vec<String>,
    pub audience_match_policy: String,
    pub egress_selector_type: String,
}

/// Either a claim with its required value, or a CEL expression that must be true.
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

/// Either a claim with a prefix for its value, or a CEL expression.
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
const EMAIL_VERIFIED_REQUIRED: &str = "claims.email_verified must be used in claimMappings.username.expression or \
                     claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used \
                     in claimMappings.username.expression";

impl Configuration {
    /// Parses and validates the file. `own` lists the service account issuers, which the file may not use.
    pub fn read(text: &[u8], own: &[String]) -> Result<Configuration, ConfigError> {
        let read: Configuration = parse(text, "AuthenticationConfiguration", &VERSIONS)?;
        read.check(own).map_err(ConfigError::Invalid)?;
        Ok(read)
    }

    pub fn check(&self, own: &[String]) -> Result<(), FileError> {
        let mut errors = ErrorList::default();
        if self.jwt.len() > ISSUERS_MAX {
            let error = format!("jwt: Too many: {}: must have at most {ISSUERS_MAX} items", self.jwt.len());
            return Err(FileError::Invalid(vec![error]));
        }
        let mut urls = HashSet::new();
        let mut discoveries = HashSet::new();
        for (at, entry) in self.jwt.iter().enumerate() {
            let path = format!("jwt[{at}]");
            let issuer = &entry.issuer;
            entry.check(&mut errors, &path, own);
            if !urls.insert(&issuer.url) {
                errors.duplicate(&format!("{path}.issuer.url"), &issuer.url);
            }
            if !issuer.discovery_url.is_empty() && !discoveries.insert(&issuer.discovery_url) {
                errors.duplicate(&format!("{path}.issuer.discoveryURL"), &issuer.discovery_url);
            }
        }
        if self.anonymous.as_ref().is_some_and(|anonymous| !anonymous.enabled && !anonymous.conditions.is_empty()) {
            let why = "enabled should be set to true when conditions are defined";
            errors.invalid_value("anonymous.conditions", "[]", why);
        }
        errors.finish()
    }
}

fn check_url(errors: &mut ErrorList, path: &str, url: &str) {
    let host_part = url.split_once("://").map_or(url, |(_, rest)| rest).split('/').next().unwrap_or("");
    if url.parse::<Uri>().is_err() {
        errors.invalid(path, url, format!("parse {url:?}: invalid URL"));
    }
    if !url.starts_with("https://") {
        errors.invalid(path, url, "URL scheme must be https");
    }
    if host_part.contains('@') {
        errors.invalid(path, url, "URL must not contain a username or password");
    }
    for (delimiter, what) in [('?', "query"), ('#', "fragment")] {
        if url.split_once(delimiter).is_some_and(|(_, rest)| !rest.is_empty()) {
            errors.invalid(path, url, format!("URL must not contain a {what}"));
        }
    }
}

impl IssuerConfig {
    fn check(&self, errors: &mut ErrorList, path: &str, own: &[String]) {
        let at = |field: &str| format!("{path}.{field}");
        if self.url.is_empty() {
            errors.required(&at("url"), "");
        } else {
            if own.contains(&self.url) {
                let why = format!("URL must not overlap with disallowed issuers: [{}]", own.join(" "));
                errors.invalid(&at("url"), &self.url, why);
            }
            check_url(errors, &at("url"), &self.url);
        }
        if !self.discovery_url.is_empty() {
            if self.url.trim_end_matches('/') == self.discovery_url.trim_end_matches('/') {
                errors.invalid(&at("discoveryURL"), &self.discovery_url, "discoveryURL must be different from URL");
            }
            check_url(errors, &at("discoveryURL"), &self.discovery_url);
        }
        let audiences = at("audiences");
        let policy = self.audience_match_policy.as_str();
        if self.audiences.is_empty() {
            errors.required(&audiences, format!("at least one {audiences} is required"));
        }
        for (index, audience) in self.audiences.iter().enumerate() {
            if audience.is_empty() {
                errors.required(&format!("{audiences}[{index}]"), "");
            }
            if self.audiences[..index].contains(audience) {
                errors.duplicate(&format!("{audiences}[{index}]"), audience);
            }
        }
        match (self.audiences.len(), policy) {
            (0, _) | (1, "") | (_, "MatchAny") => {}
            (1, _) => {
                let why = "audienceMatchPolicy must be empty or MatchAny for single audience";
                errors.invalid(&at("audienceMatchPolicy"), policy, why);
            }
            _ => {
                let why = "audienceMatchPolicy must be MatchAny for multiple audiences";
                errors.invalid(&at("audienceMatchPolicy"), policy, why);
            }
        }
        let authority = self.certificate_authority.as_bytes();
        if !authority.is_empty() && CertificateDer::pem_slice_iter(authority).next().is_none_or(|first| first.is_err())
        {
            let why = "data does not contain any valid RSA or ECDSA certificates";
            errors.invalid(&at("certificateAuthority"), "<omitted>", why);
        }
        if !["", "controlplane", "cluster"].contains(&self.egress_selector_type.as_str()) {
            let why = "egress selector must be either controlplane or cluster";
            errors.invalid(&at("egressSelectorType"), &self.egress_selector_type, why);
        }
    }
}

/// Whether a CEL expression references `claim`.
fn references_claim(expression: &str, claim: &str) -> bool {
    ["claims.", "claims.?"].iter().any(|start| {
        let name = format!("{start}{claim}");
        let is_part = |c: char| c.is_alphanumeric() || c == '_';
        expression.match_indices(&name).any(|(at, _)| !expression[at + name.len()..].starts_with(is_part))
    })
}

impl JwtAuthenticator {
    fn check(&self, errors: &mut ErrorList, path: &str, own: &[String]) {
        self.issuer.check(errors, &format!("{path}.issuer"), own);
        self.check_rules(errors, &format!("{path}.claimValidationRules"));
        let mappings = format!("{path}.claimMappings");
        self.claim_mappings.check(errors, &mappings);
        let username = &self.claim_mappings.username.expression;
        let extra = self.claim_mappings.extra.iter().map(|extra| &extra.value_expression);
        let mut others = self.claim_validation_rules.iter().map(|rule| &rule.expression).chain(extra).chain([username]);
        if references_claim(username, "email")
            && !others.any(|expression| references_claim(expression, "email_verified"))
        {
            errors.invalid(&format!("{mappings}.username.expression"), username, EMAIL_VERIFIED_REQUIRED);
        }
        for (at, rule) in self.user_validation_rules.iter().enumerate() {
            let path = format!("{path}.userValidationRules[{at}].expression");
            let is_known = |known: &Rule| known.expression == rule.expression;
            if rule.expression.is_empty() {
                errors.required(&path, "");
            } else if self.user_validation_rules[..at].iter().any(is_known) {
                errors.duplicate(&path, &rule.expression);
            } else if let Err(why) = claims::compile(&rule.expression, USER, &["bool"]) {
                errors.invalid(&path, &rule.expression, why);
            }
        }
    }

    fn check_rules(&self, errors: &mut ErrorList, path: &str) {
        for (at, rule) in self.claim_validation_rules.iter().enumerate() {
            let path = format!("{path}[{at}]");
            let before = &self.claim_validation_rules[..at];
            match (rule.claim.as_str(), rule.expression.as_str()) {
                ("", "") => errors.required(&path, "claim or expression is required"),
                ("", expression) => {
                    if !rule.required_value.is_empty() {
                        let why = "may not be specified when expression is set";
                        errors.invalid(&format!("{path}.requiredValue"), &rule.required_value, why);
                    }
                    let path = format!("{path}.expression");
                    if before.iter().any(|known| known.expression == expression) {
                        errors.duplicate(&path, expression);
                    } else if let Err(why) = claims::compile(expression, CLAIMS, &["bool"]) {
                        errors.invalid(&path, expression, why);
                    }
                }
                (claim, "") => {
                    if !rule.message.is_empty() {
                        let why = "may not be specified when claim is set";
                        errors.invalid(&format!("{path}.message"), &rule.message, why);
                    }
                    if before.iter().any(|known| known.claim == claim) {
                        errors.duplicate(&format!("{path}.claim"), claim);
                    }
                }
                (claim, _) => errors.invalid(&path, claim, "claim and expression can't both be set"),
            }
        }
    }
}

impl Mappings {
    fn check(&self, errors: &mut ErrorList, path: &str) {
        self.username.check(errors, &format!("{path}.username"), true);
        self.groups.check(errors, &format!("{path}.groups"), true);
        self.uid.check(errors, &format!("{path}.uid"), false);
        if self.username.claim.is_empty() && self.username.expression.is_empty() {
            errors.required(&format!("{path}.username"), "claim or expression is required");
        }
        for (at, extra) in self.extra.iter().enumerate() {
            let path = format!("{path}.extra[{at}]");
            let key = format!("{path}.key");
            let domain = extra.key.split_once('/').map_or("", |(domain, _)| domain);
            if extra.key.is_empty() {
                errors.required(&key, "");
            } else if domain.is_empty() {
                let why = "must be a domain-prefixed path (such as \"acme.io/foo\")";
                errors.invalid(&key, &extra.key, why);
            }
            if extra.key != extra.key.to_lowercase() {
                errors.invalid(&key, &extra.key, "must be lowercase");
            }
            if ["kubernetes.io", "k8s.io"].iter().any(|own| domain == *own || domain.ends_with(&format!(".{own}"))) {
                let why = "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use";
                errors.invalid(&key, &extra.key, why);
            }
            let path = format!("{path}.valueExpression");
            if self.extra[..at].iter().any(|known| known.key == extra.key) {
                errors.duplicate(&key, &extra.key);
            } else if extra.value_expression.is_empty() {
                errors.required(&path, "");
            } else if let Err(why) = claims::compile(&extra.value_expression, CLAIMS, &[]) {
                errors.invalid(&path, &extra.value_expression, why);
            }
        }
    }
}

impl Mapping {
    fn check(&self, errors: &mut ErrorList, path: &str, has_prefix: bool) {
        let field_path = |field: &str| format!("{path}.{field}");
        match (self.claim.as_str(), self.expression.as_str()) {
            ("", "") => {}
            (_, "") if has_prefix && self.prefix.is_none() => {
                let why = "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
                errors.required(&field_path("prefix"), why);
            }
            (_, "") => {}
            ("", expression) => {
                if let Some(prefix) = &self.prefix {
                    errors.invalid(&field_path("prefix"), prefix, "may not be specified when expression is set");
                }
                if let Err(why) = claims::compile(expression, CLAIMS, &[]) {
                    errors.invalid(&field_path("expression"), expression, why);
                }
            }
            _ => errors.invalid(path, "", "claim and expression can't both be set"),
        }
    }
}
