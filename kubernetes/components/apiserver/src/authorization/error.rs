//! The errors of the authorizers' configuration.

use crate::{authentication::aggregate, config_file::FileError, outbound::WebhookError};

/// Why the chain of authorizers cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("failed to load AuthorizationConfiguration from file: {0}")]
    Load(#[source] FileError),
    #[error(transparent)]
    Invalid(#[from] FileError),
    #[error("{}", aggregate(.0))]
    Misnamed(Vec<String>),
    #[error("authorizer {0} cannot be configured by this file")]
    NotConfigurable(String),
    #[error(
        "unable to load in-cluster configuration, KUBERNETES_SERVICE_HOST and \
         KUBERNETES_SERVICE_PORT must be defined"
    )]
    NotInCluster,
    #[error(transparent)]
    Kubeconfig(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Webhook(#[from] WebhookError),
    #[error("compilation failed: {0}")]
    Compilation(#[source] cel_rules::CompileError),
    #[error(transparent)]
    ConditionType(cel_rules::ExpressionError),
    #[error("error reading policy file, line {number}: {line}: {source}")]
    Policy { number: usize, line: String, source: PolicyError },
}

/// What is wrong with a line of an ABAC policy file.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    #[error(transparent)]
    Syntax(serde_json::Error),
    #[error("no kind \"Policy\" is registered for version {0}")]
    UnknownKind(serde_json::Value),
    #[error("readonly must be a boolean, and user and group must be strings")]
    FieldType,
}
