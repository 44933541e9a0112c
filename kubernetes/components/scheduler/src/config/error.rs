//! Errors in the flags and in the configuration file.

use serde_json::Value;

use crate::{extender::ExtenderConfigError, framework::Plugin};

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Flag(#[from] flags::Error),
    /// The flags for leader election are not valid together.
    #[error("{0}")]
    Election(String),
    /// The configuration file cannot be read, or is invalid.
    #[error("--config {path}: {reason}")]
    File { path: String, reason: String },
}

/// A `KubeSchedulerConfiguration` is invalid, or uses something that is not supported.
#[derive(Debug, thiserror::Error)]
pub enum InvalidConfig {
    #[error("no kind {kind:?} is registered for version {api_version:?}")]
    UnknownKind { kind: String, api_version: String },
    #[error("unknown field {0:?}")]
    UnknownField(String),
    #[error("{field}: {source}")]
    Decode { field: &'static str, source: api_types::DecodeError },
    #[error("{0}: Invalid value: 0: must be greater than 0")]
    Zero(&'static str),
    #[error("{field}: Invalid value: {value}: must be a whole number from 0 to {max}")]
    OutOfRange { field: &'static str, value: Value, max: usize },
    #[error("--{flag} or leaderElection.{field}: {value} is not a positive duration")]
    LeaseDuration { flag: &'static str, field: &'static str, value: Value },
    #[error("--leader-elect-resource-lock or leaderElection.resourceLock: {0:?} is not supported, only \"leases\"")]
    ResourceLock(String),
    #[error(transparent)]
    LeaseTimings(api_client::Error),
    #[error(transparent)]
    Extender(#[from] ExtenderConfigError),
    #[error("profiles: Duplicate value: {0:?}")]
    DuplicateProfile(String),
    #[error("initializing profiles: {0} does not exist")]
    UnknownPlugin(String),
    #[error("plugins.{point}: disabling {plugin} is not supported")]
    RequiredPlugin { point: String, plugin: Plugin },
    #[error("pluginConfig: {0:?} takes no arguments")]
    UnexpectedArguments(String),
    #[error("minCandidateNodesPercentage and minCandidateNodesAbsolute cannot both be 0")]
    NoPreemptionCandidates,
    #[error("VolumeBinding: shape needs the feature gate StorageCapacityScoring")]
    StorageCapacityScoring,
    #[error("requestedToCapacityRatio: shape is needed")]
    MissingShape,
    #[error("scoringStrategy.type: Unsupported value: {0:?}")]
    UnknownScoringStrategy(String),
    #[error("shape[{index}].utilization: Invalid value: {utilization}: values must be sorted in increasing order")]
    UnsortedShape { index: usize, utilization: i64 },
    #[error("bindingTimeout: Invalid value: {0}: must be a duration of at least 1 second")]
    BindingTimeout(Value),
}
