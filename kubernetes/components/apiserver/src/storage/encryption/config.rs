//! Parses and validates an `EncryptionConfiguration`.

use std::{collections::HashSet, sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::Deserialize;
use serde_json::Value;

use super::{
    Provider, Rules,
    cipher::{self, AnyCipher},
    error::ConfigError,
    kms::Kms,
};
use crate::config_file::{ErrorList, FileError, duration, parse};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    resources: Vec<Entry>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    #[serde(default)]
    resources: Vec<String>,
    #[serde(default)]
    providers: Vec<ProviderConfig>,
}

/// A provider entry. Exactly one field must be set.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProviderConfig {
    aesgcm: Option<Keys>,
    aescbc: Option<Keys>,
    secretbox: Option<Keys>,
    identity: Option<Value>,
    kms: Option<Plugin>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    #[serde(default)]
    keys: Vec<Key>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    #[serde(default)]
    name: String,
    #[serde(default)]
    secret: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Plugin {
    #[serde(default = "first_version")]
    api_version: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    endpoint: String,
    #[serde(default, deserialize_with = "duration")]
    timeout: Option<Duration>,
    cachesize: Option<i64>,
}

fn first_version() -> String {
    "v1".to_owned()
}

const TIMEOUT: Duration = Duration::from_secs(3);
const OVERLAP: &str = "using overlapping resources such as 'secrets' and '*.' in the same \
    resource list is not allowed as they will be masked";
const NO_PROVIDER: &str =
    "provider does not contain any of the expected providers: KMS, AESGCM, AESCBC, Secretbox, Identity";

/// Builds the providers from the file's content.
pub async fn load(text: &[u8]) -> Result<Rules, ConfigError> {
    let file = parse::<File>(text, "EncryptionConfiguration", &["apiserver.config.k8s.io/v1"])?;
    check(&file)?;
    build(file).await
}

/// Splits a name such as `deployments.apps` into group and plural.
fn split(resource: &str) -> (&str, &str) {
    let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
    (group, plural)
}

fn check(file: &File) -> Result<(), FileError> {
    let mut errors = ErrorList::default();
    if file.resources.is_empty() {
        errors.required("resources", "at least one resources is required");
    }
    let mut plugins = HashSet::new();
    for (at, entry) in file.resources.iter().enumerate() {
        let path = format!("resources[{at}].resources");
        if entry.resources.is_empty() {
            errors.required(&path, format!("at least one {path} is required"));
        }
        check_overlap(&mut errors, &path, &entry.resources);
        for (at, resource) in entry.resources.iter().enumerate() {
            if let Some(why) = resource_name_error(resource) {
                errors.invalid(&format!("{path}[{at}]"), resource, why);
            }
        }
        let path = format!("resources[{at}].providers");
        if entry.providers.is_empty() {
            errors.required(&path, format!("at least one {path} is required"));
        }
        for (at, provider_config) in entry.providers.iter().enumerate() {
            check_provider(&mut errors, &format!("{path}[{at}]"), provider_config, &mut plugins);
        }
    }
    errors.finish()
}

fn check_overlap(errors: &mut ErrorList, path: &str, resources: &[String]) {
    let all: Vec<(&str, &str)> = resources.iter().map(|resource| split(resource)).collect();
    let mut has_duplicate = false;
    let mut overlaps = false;
    for (at, one) in all.iter().enumerate() {
        for other in &all[at + 1..] {
            has_duplicate |= one == other;
            let is_within =
                |wide: &(&str, &str), other: &(&str, &str)| *wide == ("*", "*") || wide.0 == other.0 && wide.1 == "*";
            overlaps |= one != other && (is_within(one, other) || is_within(other, one));
        }
    }
    let shown = serde_json::to_string(resources).unwrap_or_default();
    if has_duplicate {
        errors.invalid_value(path, &shown, "the same resource cannot be specified multiple times");
    }
    if overlaps {
        errors.invalid_value(path, &shown, OVERLAP);
    }
}

fn resource_name_error(resource: &str) -> Option<&'static str> {
    if resource.chars().any(char::is_uppercase) {
        return Some("resource name should not contain capital letters");
    }
    match (resource, split(resource)) {
        ("*", _) => Some("use '*.' to encrypt all the resources from core API group or *.* to encrypt all resources"),
        ("apiserveripinfo" | "serviceipallocations" | "servicenodeportallocations", _) => {
            Some("resources which do not have REST API/s cannot be encrypted")
        }
        (_, ("events.k8s.io", _)) => Some(
            "'*.events.k8s.io' objects are stored using the 'events' API group in etcd. Use 'events' instead in the \
             config file",
        ),
        (_, ("extensions", _)) => Some("'extensions' group has been removed and cannot be used for encryption"),
        (_, ("*", plural)) if plural != "*" => Some("encrypting the same resource across groups is not supported"),
        _ => None,
    }
}

fn check_provider(errors: &mut ErrorList, path: &str, provider_config: &ProviderConfig, plugins: &mut HashSet<String>) {
    let keyed = [
        (&provider_config.aesgcm, "aesgcm"),
        (&provider_config.aescbc, "aescbc"),
        (&provider_config.secretbox, "secretbox"),
    ];
    let given = keyed.iter().filter(|(keys, _)| keys.is_some()).count()
        + usize::from(provider_config.identity.is_some())
        + usize::from(provider_config.kms.is_some());
    match given {
        0 => errors.invalid_value(path, "{}", NO_PROVIDER),
        1 => {}
        _ => errors.invalid_value(
            path,
            "{}",
            "more than one provider specified in a single element, should split into different list elements",
        ),
    }
    if let Some(plugin) = &provider_config.kms {
        check_plugin(errors, &format!("{path}.kms"), plugin, plugins);
    }
    for (keys, name) in keyed {
        let Some(Keys { keys }) = keys else { continue };
        let path = format!("{path}.{name}.keys");
        if keys.is_empty() {
            errors.required(&path, "at least one keys is required");
        }
        let lengths: &[usize] = if name == "secretbox" { &[32] } else { &[16, 24, 32] };
        for (at, key) in keys.iter().enumerate() {
            check_key(errors, &format!("{path}[{at}]"), key, lengths);
        }
    }
}

fn check_key(errors: &mut ErrorList, path: &str, key: &Key, lengths: &[usize]) {
    if key.name.is_empty() {
        errors.required(&format!("{path}.name"), "name is a mandatory field for a key");
    }
    let path = format!("{path}.secret");
    if key.secret.is_empty() {
        return errors.required(&path, "secret is a mandatory field for a key");
    }
    let Ok(secret) = BASE64_STANDARD.decode(&key.secret) else {
        return errors.invalid(&path, "REDACTED", "secrets must be base64 encoded");
    };
    if !lengths.contains(&secret.len()) {
        let lengths: Vec<String> = lengths.iter().map(usize::to_string).collect();
        let found = secret.len();
        let lengths = lengths.join(" ");
        let why = format!("secret is not of the expected length, got {found}, expected one of [{lengths}]");
        errors.invalid(&path, "REDACTED", why);
    }
}

fn check_plugin(errors: &mut ErrorList, path: &str, plugin: &Plugin, plugins: &mut HashSet<String>) {
    let at = format!("{path}.name");
    let name = &plugin.name;
    if name.is_empty() {
        errors.required(&at, "name is a mandatory field for a provider");
    } else if name.contains(':') {
        errors.invalid(&at, name, format!("invalid KMS provider name {name}, must not contain ':'"));
    } else if !plugins.insert(name.clone()) {
        errors.invalid(&at, name, format!("duplicate KMS provider name {name}, names must be unique"));
    }
    if plugin.timeout.is_some_and(|timeout| timeout.is_zero()) {
        errors.invalid(&format!("{path}.timeout"), "0s", "timeout should be a positive value");
    }
    let at = format!("{path}.endpoint");
    let endpoint = &plugin.endpoint;
    if endpoint.is_empty() {
        errors.invalid(&at, "", "endpoint is a mandatory field for a kms");
    } else if !endpoint.starts_with("unix:") {
        let scheme = endpoint.split_once(':').map_or("", |(scheme, _)| scheme);
        let why = format!("unsupported scheme {scheme:?} for KMS provider, only unix is supported");
        errors.invalid(&at, endpoint, why);
    }
    match (plugin.api_version.as_str(), plugin.cachesize) {
        ("v1", _) | ("v2", None) => {}
        ("v2", Some(size)) => {
            errors.invalid_value(&format!("{path}.cachesize"), size, "cachesize is not supported in v2");
        }
        (other, _) => {
            let why = format!("unsupported apiVersion {other} for KMS provider, only v1 and v2 are supported");
            errors.invalid(&format!("{path}.apiVersion"), other, why);
        }
    }
}

async fn build(file: File) -> Result<Rules, ConfigError> {
    let mut rules = Rules::default();
    for entry in file.resources {
        let mut providers = Vec::new();
        for provider_config in entry.providers {
            providers.push(Arc::new(provider(provider_config).await?));
        }
        for resource in &entry.resources {
            let (group, plural) = split(resource);
            let shown = |group: &str, plural: &str| match (group, plural) {
                ("", "*") => "*.".to_owned(),
                _ => crate::api::qualified(group, plural),
            };
            // An earlier wildcard entry would mask this resource.
            if let Some((group, wide)) = [(group, "*"), ("*", "*")].into_iter().find(|wide| rules.has(*wide)) {
                let own = shown(split(resource).0, plural);
                let wide = shown(group, wide);
                return Err(ConfigError::Masked { resource: own.to_string(), rule: wide.to_string() });
            }
            rules.add(group, plural, &providers);
        }
    }
    Ok(rules)
}

async fn provider(provider_config: ProviderConfig) -> Result<Provider, ConfigError> {
    let keyed = |name: &str, keys: Keys, make: fn(&[u8]) -> Option<AnyCipher>| {
        let made = keys.keys.into_iter().filter_map(|key| {
            let secret = BASE64_STANDARD.decode(&key.secret).ok()?;
            Some((format!("{}:", key.name), make(&secret)?))
        });
        Provider::Keys { prefix: format!("k8s:enc:{name}:v1:"), keys: made.collect() }
    };
    match provider_config {
        ProviderConfig { aesgcm: Some(keys), .. } => Ok(keyed("aesgcm", keys, cipher::gcm)),
        ProviderConfig { aescbc: Some(keys), .. } => Ok(keyed("aescbc", keys, cipher::cbc)),
        ProviderConfig { secretbox: Some(keys), .. } => Ok(keyed("secretbox", keys, cipher::secretbox)),
        ProviderConfig { kms: Some(plugin), .. } if plugin.api_version == "v1" => Err(ConfigError::KmsV1),
        ProviderConfig { kms: Some(plugin), .. } => {
            let kms = Kms::start(&plugin.name, &plugin.endpoint, plugin.timeout.unwrap_or(TIMEOUT)).await;
            Ok(Provider::Kms { prefix: format!("k8s:enc:kms:v2:{}:", plugin.name), kms })
        }
        _ => Ok(Provider::Identity),
    }
}
