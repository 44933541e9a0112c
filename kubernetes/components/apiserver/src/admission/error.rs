//! The errors of the admission plugins' configuration.

use std::{ops::RangeInclusive, path::PathBuf};

use super::manifests::ManifestError;
use crate::{authorization, config_file::FileError, outbound::WebhookError};

/// Why the admission plugins, or the client of an admission webhook, cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Manifests(#[from] ManifestError),
    #[error(transparent)]
    Syntax(#[from] schema::DecodeError),
    #[error(transparent)]
    Settings(#[from] serde_json::Error),
    #[error("{}: {source}", path.display())]
    InFile { path: PathBuf, source: Box<ConfigError> },
    #[error("plugin {name:?}: {source}")]
    InPlugin { name: String, source: Box<ConfigError> },
    #[error("admission plugin {0:?} is unknown")]
    UnknownPlugin(String),
    #[error("its settings are not supported")]
    NotConfigurable,
    #[error("the plugin {plugin} needs {needs} in --admission-control-config-file")]
    NotConfigured { plugin: &'static str, needs: &'static str },
    #[error("{0} is missing")]
    MissingField(&'static str),
    #[error("{field}: valid value is between {} and {}, got {given}", allowed.start(), allowed.end())]
    OutOfRange { field: &'static str, allowed: RangeInclusive<i64>, given: i64 },
    #[error("limits must not be empty, and their qps and burst must be positive")]
    EventLimits,
    #[error("{0} is not of the form key=value,key=value")]
    SelectorNotString(String),
    #[error("invalid selector: [{0}]")]
    Selector(String),
    #[error("defaults.{key}: Invalid value: {value:?}: {detail}")]
    InvalidDefault { key: String, value: String, detail: &'static str },
    #[error("strict decoding error: unknown field \"defaults.{0}\"")]
    UnknownDefault(String),
    #[error("{url}: {source}")]
    WebhookUrl { url: String, source: http::uri::InvalidUri },
    #[error(transparent)]
    Credentials(#[from] api_client::Error),
    #[error(transparent)]
    Kubeconfig(#[from] authorization::ConfigError),
    #[error(transparent)]
    Webhook(#[from] WebhookError),
}
