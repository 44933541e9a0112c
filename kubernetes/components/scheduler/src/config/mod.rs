//! The scheduler's options, from its flags and its configuration file (`kubescheduler.config.k8s.io/v1`).

mod command_line;
mod error;
mod feature_gates;
mod fields;
mod leader_election;
mod profile;

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use api_client::{Key, LeaseTimings};
pub use command_line::{FLAG_DECLARATIONS, FLAGS};
pub use error::{ConfigError, InvalidConfig};
use schema::ObjectExt;
use serde_json::Value;

use crate::{extender::Extender, framework::Profile};

#[derive(Clone)]
pub struct Options {
    /// This process's identity in the leader lease. Without one, no lease is taken and no other scheduler may run.
    pub identity: Option<String>,
    /// One profile for each `schedulerName` that this scheduler serves.
    pub profiles: Vec<Profile>,
    pub extenders: Vec<Extender>,
    /// A pod's backoff after its first failed attempt. It doubles with each attempt, up to `longest_backoff`.
    pub first_backoff: Duration,
    pub longest_backoff: Duration,
    /// The kubeconfig that the flags or the configuration file name. Only the caller of `run` uses it.
    pub kubeconfig: Option<PathBuf>,
    /// Whether the caller of `run` should set `identity`.
    pub elects_leader: bool,
    /// The lease that the schedulers with the same profiles compete for.
    pub lease: Key,
    pub lease_timings: LeaseTimings,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            identity: None,
            profiles: vec![Profile::default()],
            extenders: Vec::new(),
            first_backoff: Duration::from_secs(1),
            longest_backoff: Duration::from_secs(10),
            kubeconfig: None,
            elects_leader: true,
            lease: Key::new("kube-system", "kube-scheduler"),
            lease_timings: LeaseTimings::default(),
        }
    }
}

impl Options {
    /// Applies a `KubeSchedulerConfiguration`.
    pub fn apply_config(&mut self, config: &Value) -> Result<(), InvalidConfig> {
        let api_version = config.text("/apiVersion");
        let kind = config.text("/kind");
        if (api_version, kind) != ("kubescheduler.config.k8s.io/v1", "KubeSchedulerConfiguration") {
            return Err(InvalidConfig::UnknownKind { kind: kind.into(), api_version: api_version.into() });
        }
        fields::check(config)?;
        self.extenders = config.items("/extenders").iter().map(Extender::from_config).collect::<Result<_, _>>()?;
        if let Some(path) = config["clientConnection"]["kubeconfig"].as_str().filter(|path| !path.is_empty()) {
            self.kubeconfig = Some(path.into());
        }
        self.apply_leader_election_config(&config["leaderElection"])?;
        let backoffs = [
            ("podInitialBackoffSeconds", &mut self.first_backoff),
            ("podMaxBackoffSeconds", &mut self.longest_backoff),
        ];
        for (field, backoff) in backoffs {
            match config[field].as_u64() {
                Some(0) => return Err(InvalidConfig::Zero(field)),
                Some(seconds) => *backoff = Duration::from_secs(seconds),
                None => {}
            }
        }
        let profiles = config.items("/profiles");
        if !profiles.is_empty() {
            self.profiles = profiles.iter().map(profile::parse).collect::<Result<_, _>>()?;
        }
        let managed = config.items("/extenders").iter().flat_map(|extender| extender.items("/managedResources"));
        let ignored = managed.filter(|resource| resource.flag("/ignoredByScheduler"));
        let percentage = |config: &Value| fields::number(config, "percentageOfNodesToScore", 100);
        for (index, profile) in self.profiles.iter_mut().enumerate() {
            profile.ignored_resources.extend(ignored.clone().map(|resource| resource.text("/name").to_owned()));
            // Zero leaves the choice to the scheduler, which scores all nodes.
            let percentage = percentage(&config["profiles"][index])?.or(percentage(config)?);
            profile.percentage_to_score = percentage.filter(|percentage| *percentage > 0).unwrap_or(100);
        }
        let mut names = BTreeSet::new();
        match self.profiles.iter().find(|profile| !names.insert(&profile.name)) {
            Some(duplicate) => Err(InvalidConfig::DuplicateProfile(duplicate.name.clone())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
