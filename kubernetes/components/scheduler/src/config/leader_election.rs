//! The settings for leader election, which both the flags and the configuration file have.

use std::time::Duration;

use api_client::LeaseTimings;
use flags::{Flags, TypedFlag};
use serde_json::Value;

use super::{
    ConfigError, InvalidConfig, Options,
    command_line::{
        LEADER_ELECT, LEASE_DURATION, RENEW_DEADLINE, RESOURCE_LOCK, RESOURCE_NAME, RESOURCE_NAMESPACE, RETRY_PERIOD,
    },
};

/// A setting that is absent, empty or zero keeps its previous value.
struct Overrides {
    lock: Option<String>,
    namespace: Option<String>,
    name: Option<String>,
    lease_duration: Option<Duration>,
    renew_deadline: Option<Duration>,
    retry_period: Option<Duration>,
}

impl Options {
    pub(super) fn apply_leader_election_flags(&mut self, flags: &Flags) -> Result<(), ConfigError> {
        self.elects_leader = flags.get(LEADER_ELECT)?.unwrap_or(self.elects_leader);
        if !self.elects_leader {
            return Ok(());
        }
        let overrides = Overrides {
            lock: flags.get(RESOURCE_LOCK)?,
            namespace: flags.get(RESOURCE_NAMESPACE)?,
            name: flags.get(RESOURCE_NAME)?,
            lease_duration: flags.get(LEASE_DURATION)?,
            renew_deadline: flags.get(RENEW_DEADLINE)?,
            retry_period: flags.get(RETRY_PERIOD)?,
        };
        self.apply_overrides(overrides).map_err(|error| ConfigError::Election(error.to_string()))
    }

    pub(super) fn apply_leader_election_config(&mut self, config: &Value) -> Result<(), InvalidConfig> {
        self.elects_leader = config["leaderElect"].as_bool().unwrap_or(self.elects_leader);
        if !self.elects_leader {
            return Ok(());
        }
        let text = |field: &str| config[field].as_str().filter(|text| !text.is_empty());
        let duration = |field: &'static str, flag: TypedFlag<Option<Duration>>| match text(field)
            .and_then(schema::time::parse_duration)
            .map(u64::try_from)
        {
            Some(Ok(nanos)) => Ok(Some(Duration::from_nanos(nanos))),
            _ if config[field].is_null() => Ok(None),
            _ => Err(InvalidConfig::LeaseDuration { flag: flag.name, field, value: config[field].clone() }),
        };
        self.apply_overrides(Overrides {
            lock: text("resourceLock").map(String::from),
            namespace: text("resourceNamespace").map(String::from),
            name: text("resourceName").map(String::from),
            lease_duration: duration("leaseDuration", LEASE_DURATION)?,
            renew_deadline: duration("renewDeadline", RENEW_DEADLINE)?,
            retry_period: duration("retryPeriod", RETRY_PERIOD)?,
        })
    }

    fn apply_overrides(&mut self, overrides: Overrides) -> Result<(), InvalidConfig> {
        if let Some(lock) = overrides.lock.filter(|lock| lock != "leases") {
            return Err(InvalidConfig::ResourceLock(lock));
        }
        if let Some(namespace) = overrides.namespace {
            self.lease.namespace = namespace;
        }
        if let Some(name) = overrides.name {
            self.lease.name = name;
        }
        let or = |new: Option<Duration>, old| new.filter(|new| !new.is_zero()).unwrap_or(old);
        self.lease_timings = LeaseTimings::new(
            or(overrides.lease_duration, self.lease_timings.lease_duration()),
            or(overrides.renew_deadline, self.lease_timings.renew_deadline()),
            or(overrides.retry_period, self.lease_timings.retry_period()),
        )
        .map_err(InvalidConfig::LeaseTimings)?;
        Ok(())
    }
}
