//! `AuthorizationConfiguration`: the ordered list of authorizers.

use std::{collections::HashSet, path::Path, time::Duration};

use api_client::ClientConfig;
use serde::Deserialize;

use super::{error::ConfigError, webhook::read_condition};
use crate::{
    config::{AuthorizationMode, AuthorizationWebhook},
    config_file::{ErrorList, duration, parse},
    transport::{Identity, Peer},
};

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Configuration {
    authorizers: Vec<Entry>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Entry {
    r#type: String,
    name: String,
    webhook: Option<Webhook>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct Webhook {
    #[serde(rename = "authorizedTTL", deserialize_with = "duration")]
    authorized_ttl: Option<Duration>,
    cache_authorized_requests: Option<bool>,
    #[serde(rename = "unauthorizedTTL", deserialize_with = "duration")]
    unauthorized_ttl: Option<Duration>,
    cache_unauthorized_requests: Option<bool>,
    #[serde(deserialize_with = "duration")]
    timeout: Option<Duration>,
    subject_access_review_version: String,
    match_condition_subject_access_review_version: String,
    failure_policy: String,
    connection_info: Connection,
    match_conditions: Vec<Condition>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct Connection {
    r#type: String,
    kube_config_file: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Condition {
    expression: String,
}

const VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];
const MODES: [&str; 6] = ["ABAC", "AlwaysAllow", "AlwaysDeny", "Node", "RBAC", "Webhook"];
const TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// The defaults of `authorizedTTL` and `unauthorizedTTL`.
const DEFAULT_AUTHORIZED_TTL: Duration = Duration::from_secs(300);
const DEFAULT_UNAUTHORIZED_TTL: Duration = Duration::from_secs(30);
const CONDITIONS_MAX: usize = 64;

/// Parses and validates the file's content. Returns the authorizers with their names.
pub fn read(text: &[u8]) -> Result<Vec<(String, AuthorizationMode)>, ConfigError> {
    let read: Configuration = parse(text, "AuthorizationConfiguration", &VERSIONS).map_err(ConfigError::Load)?;
    check(&read)?;
    read.authorizers.into_iter().map(|entry| Ok((entry.name.clone(), mode(entry)?))).collect()
}

/// Reads a server's address and credentials from a kubeconfig.
pub fn peer_from_kubeconfig(path: &Path) -> Result<Peer, ConfigError> {
    let found = ClientConfig::from_kubeconfig(path).map_err(|error| ConfigError::Kubeconfig(error.into()))?;
    let identity = found.trust.identity.map(|(certificates, key)| Identity { certificates, key });
    Ok(Peer {
        url: found.server,
        ca: found.trust.authorities,
        trusts_anyone: found.insecure_skip_tls_verify,
        identity,
        token: found.token,
        headers: found.headers,
        server_name: found.tls_server_name,
        proxy_url: found.proxy_url,
        ..Peer::default()
    })
}

fn mode(entry: Entry) -> Result<AuthorizationMode, ConfigError> {
    Ok(match (entry.r#type.as_str(), entry.webhook) {
        ("AlwaysAllow", _) => AuthorizationMode::AlwaysAllow,
        ("AlwaysDeny", _) => AuthorizationMode::AlwaysDeny,
        ("Node", _) => AuthorizationMode::Node,
        ("RBAC", _) => AuthorizationMode::Rbac,
        ("Webhook", Some(webhook)) => {
            let ttl = |is_cached: Option<bool>, lifetime: Option<Duration>, default: Duration| {
                if is_cached.unwrap_or(true) {
                    lifetime.filter(|it| !it.is_zero()).unwrap_or(default)
                } else {
                    Duration::ZERO
                }
            };
            let Some(path) = &webhook.connection_info.kube_config_file else {
                return Err(ConfigError::NotInCluster);
            };
            AuthorizationMode::Webhook(AuthorizationWebhook {
                peer: peer_from_kubeconfig(Path::new(path))?,
                timeout: webhook.timeout.unwrap_or(TIMEOUT_MAX),
                allowed_for: ttl(webhook.cache_authorized_requests, webhook.authorized_ttl, DEFAULT_AUTHORIZED_TTL),
                refused_for: ttl(
                    webhook.cache_unauthorized_requests,
                    webhook.unauthorized_ttl,
                    DEFAULT_UNAUTHORIZED_TTL,
                ),
                is_required: webhook.failure_policy == "Deny",
                conditions: webhook.match_conditions.into_iter().map(|condition| condition.expression).collect(),
                version: webhook.subject_access_review_version,
            })
        }
        (other, _) => return Err(ConfigError::NotConfigurable(other.to_owned())),
    })
}

fn check(read: &Configuration) -> Result<(), ConfigError> {
    let mut errors = ErrorList::default();
    if read.authorizers.is_empty() {
        errors.required("authorizers", "at least one authorization mode must be defined");
    }
    let mut types = HashSet::new();
    let mut names = HashSet::new();
    for (at, entry) in read.authorizers.iter().enumerate() {
        let place = format!("authorizers[{at}]");
        let kind = entry.r#type.as_str();
        if kind.is_empty() {
            errors.required(&format!("{place}.type"), "");
            continue;
        }
        if !MODES.contains(&kind) {
            errors.unsupported(&format!("{place}.type"), kind, &MODES);
            continue;
        }
        if !types.insert(kind) && kind != "Webhook" {
            errors.duplicate(&format!("{place}.type"), kind);
            continue;
        }
        if entry.name.is_empty() {
            errors.required(&format!("{place}.name"), "");
        } else if !names.insert(&entry.name) {
            errors.duplicate(&format!("{place}.name"), &entry.name);
        }
        match (&entry.webhook, kind) {
            (None, "Webhook") => errors.required(&format!("{place}.webhook"), "required when type=Webhook"),
            (Some(webhook), "Webhook") => webhook.check(&mut errors, &place),
            (Some(_), _) => {
                errors.invalid(&format!("{place}.webhook"), "non-null", "may only be specified when type=Webhook");
            }
            (None, _) => {}
        }
    }
    errors.finish()?;
    // Authorizers other than webhooks have no configuration, so their names are fixed.
    let others = read.authorizers.iter().filter(|entry| entry.r#type != "Webhook");
    let misnamed = others.filter(|entry| entry.name != entry.r#type.to_lowercase()).map(|entry| {
        let kind = &entry.r#type;
        let name = &entry.name;
        format!("expected name {} for authorizer {kind} instead of {name}", kind.to_lowercase())
    });
    let misnamed: Vec<String> = misnamed.collect();
    if misnamed.is_empty() { Ok(()) } else { Err(ConfigError::Misnamed(misnamed)) }
}

impl Webhook {
    /// In error paths, a webhook's fields appear directly under the authorizer, without `.webhook`.
    fn check(&self, errors: &mut ErrorList, place: &str) {
        let at = |field: &str| format!("{place}.{field}");
        match self.timeout {
            None => errors.required(&at("timeout"), ""),
            Some(timeout) if timeout > TIMEOUT_MAX || timeout.is_zero() => {
                let shown = schema::time::format_duration(i64::try_from(timeout.as_nanos()).unwrap_or(i64::MAX));
                errors.invalid(&at("timeout"), &shown, "must be > 0s and <= 30s");
            }
            Some(_) => {}
        }
        let choice = |errors: &mut ErrorList, field: &str, value: &str, known: &[&str]| {
            if value.is_empty() {
                errors.required(&at(field), "");
            } else if !known.contains(&value) {
                errors.unsupported(&at(field), value, known);
            }
        };
        choice(errors, "subjectAccessReviewVersion", &self.subject_access_review_version, &["v1", "v1beta1"]);
        choice(errors, "failurePolicy", &self.failure_policy, &["NoOpinion", "Deny"]);
        let version = self.match_condition_subject_access_review_version.as_str();
        if version.is_empty() && !self.match_conditions.is_empty() {
            let why = "required if match conditions are specified";
            errors.required(&at("matchConditionSubjectAccessReviewVersion"), why);
        } else if !["", "v1"].contains(&version) {
            errors.unsupported(&at("matchConditionSubjectAccessReviewVersion"), version, &["v1"]);
        }
        self.connection_info.check(errors, &at("connectionInfo"));
        if self.match_conditions.len() > CONDITIONS_MAX {
            let found = self.match_conditions.len();
            errors.invalid_value(&at("matchConditions"), found, format!("must have at most {CONDITIONS_MAX} items"));
        }
        for (index, condition) in self.match_conditions.iter().enumerate() {
            let place = at(&format!("matchConditions[{index}].expression"));
            let text = &condition.expression;
            if text.trim().is_empty() {
                errors.required(&place, "");
            } else if self.match_conditions[..index].iter().any(|known| known.expression == *text) {
                errors.duplicate(&place, text);
            } else if let Err(why) = read_condition(text) {
                errors.invalid(&place, text, why);
            }
        }
    }
}

impl Connection {
    fn check(&self, errors: &mut ErrorList, place: &str) {
        let file = self.kube_config_file.as_deref().unwrap_or("");
        let at = format!("{place}.kubeConfigFile");
        match self.r#type.as_str() {
            "" => errors.required(&format!("{place}.type"), ""),
            "InClusterConfig" if self.kube_config_file.is_some() => {
                errors.invalid(&at, file, "can only be set when type=KubeConfigFile");
            }
            "InClusterConfig" => {}
            "KubeConfigFile" if file.is_empty() => errors.required(&at, ""),
            "KubeConfigFile" if !file.starts_with('/') => errors.invalid(&at, file, "must be an absolute path"),
            "KubeConfigFile" => match std::fs::metadata(file) {
                Err(error) => errors.invalid(&at, file, format!("error loading file: {error}")),
                Ok(found) if !found.is_file() => errors.invalid(&at, file, "must be a regular file"),
                Ok(_) => {}
            },
            other => errors.unsupported(&format!("{place}.type"), other, &["InClusterConfig", "KubeConfigFile"]),
        }
    }
}
