//! The flags of kube-scheduler.

use std::{fmt::Display, path::PathBuf, time::Duration};

use flags::{Flag, Flags};
use serde_json::Value;

use super::{ConfigError, Options};

flags::declare! {
    /// The flags of kube-scheduler, with their types and help texts.
    pub const FLAG_DECLARATIONS = {
        /// The path of a KubeSchedulerConfiguration file.
        CONFIG: Option<PathBuf> = "config";
        /// Feature gates, as in Name=false. Only DRADeviceTaintRules, StorageCapacityScoring and VolumeLimitScaling
        /// have an effect.
        pub(super) FEATURE_GATES: Vec<String> = "feature-gates";
        /// The kubeconfig for the API server. clientConnection.kubeconfig in the configuration file overrides it.
        KUBECONFIG: Option<PathBuf> = "kubeconfig";
        /// Schedule only while holding the leader lease. It is on unless the configuration file turns it off.
        pub(super) LEADER_ELECT: Option<bool> = "leader-elect";
        /// How long other candidates wait before they take over a lease that is not renewed.
        pub(super) LEASE_DURATION: Option<Duration> = "leader-elect-lease-duration";
        /// How long the leader tries to renew the lease before it stops.
        pub(super) RENEW_DEADLINE: Option<Duration> = "leader-elect-renew-deadline";
        /// The type of the lock. Only "leases" is supported.
        pub(super) RESOURCE_LOCK: Option<String> = "leader-elect-resource-lock";
        /// The name of the Lease. Without this flag or a configuration file, it is kube-scheduler.
        pub(super) RESOURCE_NAME: Option<String> = "leader-elect-resource-name";
        /// The namespace of the Lease. Without this flag or a configuration file, it is kube-system.
        pub(super) RESOURCE_NAMESPACE: Option<String> = "leader-elect-resource-namespace";
        /// The time between attempts to acquire or renew the lease.
        pub(super) RETRY_PERIOD: Option<Duration> = "leader-elect-retry-period";
    }
    without_effect = [
        Flag::value("pod-max-in-unschedulable-pods-duration"),
        Flag::value("authentication-kubeconfig"),
        Flag::switch("authentication-skip-lookup"),
        Flag::value("authentication-token-webhook-cache-ttl"),
        Flag::switch("authentication-tolerate-lookup-failure"),
        Flag::list("authorization-always-allow-paths"),
        Flag::value("authorization-kubeconfig"),
        Flag::value("authorization-webhook-cache-authorized-ttl"),
        Flag::value("authorization-webhook-cache-unauthorized-ttl"),
        Flag::value("cert-dir"),
        Flag::value("client-ca-file"),
        Flag::value("kube-api-burst"),
        Flag::value("kube-api-content-type"),
        Flag::value("kube-api-qps"),
        Flag::value("master"),
        Flag::list("tls-cipher-suites"),
        Flag::value("tls-min-version"),
    ]
}

pub const FLAGS: &[Flag] = &flags::untyped::<{ FLAG_DECLARATIONS.len() }>(FLAG_DECLARATIONS);

impl Options {
    /// As upstream, the configuration file overrides the flags, except for those of leader election.
    /// `gates` are feature gates (`Name=false`) that `--feature-gates` overrides.
    pub fn from_flags(flags: &Flags, gates: &[String]) -> Result<Self, ConfigError> {
        let mut options = Self {
            kubeconfig: flags.get(KUBECONFIG)?,
            elects_leader: flags.get(LEADER_ELECT)?.unwrap_or(true),
            ..Self::default()
        };
        if let Some(path) = flags.get(CONFIG)? {
            let invalid = |reason: &dyn Display| ConfigError::File {
                path: path.display().to_string(),
                reason: reason.to_string(),
            };
            let text = host::text::read(&path).map_err(|error| invalid(&error))?;
            let config: Value = serde_saphyr::from_str(&text).map_err(|error| invalid(&error))?;
            options.apply_config(&config).map_err(|error| invalid(&error))?;
        }
        options.apply_feature_gates(&[gates, &flags.get(FEATURE_GATES)?].concat())?;
        options.apply_leader_election_flags(flags)?;
        Ok(options)
    }
}
