//! Of several equal processes one works: the one whose name stands in a lease.

use std::time::Duration;

use rand::Rng;
use schema::{Object, ObjectExt};
use serde_json::json;
use time::{OffsetDateTime, format_description::BorrowedFormatItem, macros::format_description};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::{Client, Error, client::transport, resource::LEASES};

/// Waits between attempts to acquire a lease are up to this much longer than the retry period.
const JITTER: f64 = 1.2;

const MICRO_TIME: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:6]Z");

/// An identity that no other process has, even in another container with the same host name and process id.
pub fn unique_identity(hostname: &str) -> String {
    format!("{hostname}_{}", uuid::Uuid::new_v4())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTimings {
    lease_duration: Duration,
    renew_deadline: Duration,
    retry_period: Duration,
}

impl Default for LeaseTimings {
    fn default() -> Self {
        let [lease_duration, renew_deadline, retry_period] = [15, 10, 2].map(Duration::from_secs);
        Self { lease_duration, renew_deadline, retry_period }
    }
}

impl LeaseTimings {
    /// Refuses timings with which two processes could lead at once, or a leader could not renew.
    pub fn new(lease_duration: Duration, renew_deadline: Duration, retry_period: Duration) -> Result<Self, Error> {
        let reason = if retry_period.is_zero() {
            "--leader-elect-retry-period must be greater than zero"
        } else if lease_duration.as_secs() >= i32::MAX as u64 {
            "--leader-elect-lease-duration is too long"
        } else if lease_duration <= renew_deadline {
            "--leader-elect-lease-duration must be greater than --leader-elect-renew-deadline"
        } else if renew_deadline.as_secs_f64() <= retry_period.as_secs_f64() * JITTER {
            "--leader-elect-renew-deadline must be greater than 1.2 times --leader-elect-retry-period"
        } else {
            return Ok(Self { lease_duration, renew_deadline, retry_period });
        };
        Err(Error::Config(reason.into()))
    }

    /// A lease that is not renewed for this long may be taken by another process.
    pub fn lease_duration(&self) -> Duration {
        self.lease_duration
    }

    /// The leader gives up after this long without a renewal.
    pub fn renew_deadline(&self) -> Duration {
        self.renew_deadline
    }

    pub fn retry_period(&self) -> Duration {
        self.retry_period
    }

    /// Rounded up: other processes must not wait less than the leader expects.
    fn lease_seconds(&self) -> u64 {
        self.lease_duration.as_secs() + u64::from(self.lease_duration.subsec_nanos() > 0)
    }
}

pub struct LeaderLease {
    client: Client,
    namespace: String,
    name: String,
    identity: String,
    /// What was seen last, and when, by the own clock: clocks of machines differ.
    seen: Option<(Object, Instant)>,
    timings: LeaseTimings,
    /// When the last successful renewal began. Others may start counting as soon as its write is stored.
    renewed: Instant,
}

impl LeaderLease {
    /// `identity` must be this process's alone: see [`unique_identity`].
    pub fn new(client: Client, namespace: &str, name: &str, identity: &str) -> Self {
        Self {
            client,
            namespace: namespace.into(),
            name: name.into(),
            identity: identity.into(),
            seen: None,
            timings: LeaseTimings::default(),
            renewed: Instant::now(),
        }
    }

    pub fn with_timings(self, timings: LeaseTimings) -> Self {
        Self { timings, ..self }
    }

    /// Waits until the lease is this process's.
    pub async fn acquire(&mut self) {
        let mut said = false;
        loop {
            match self.renew_before(Instant::now() + self.timings.renew_deadline).await {
                Ok(true) => {
                    info!(lease = %self.name, "leading");
                    return;
                }
                Ok(false) => {}
                // Another candidate was faster.
                Err(error) if error.is_conflict() || error.is_already_exists() => {}
                Err(error) if !said => {
                    said = true;
                    warn!(lease = %self.name, %error, "cannot get the lease, trying on");
                }
                Err(_) => {}
            }
            let jitter = rand::rng().random_range(1.0..JITTER);
            tokio::time::sleep(self.timings.retry_period.mul_f64(jitter)).await;
        }
    }

    /// Renews until another process holds the lease or the renew deadline passes; then all work must stop.
    pub async fn hold(&mut self) {
        let mut failure = None;
        loop {
            let deadline = self.renewed + self.timings.renew_deadline;
            tokio::time::sleep_until(deadline.min(Instant::now() + self.timings.retry_period)).await;
            if Instant::now() >= deadline {
                warn!(lease = %self.name, error = failure, "lease lost: not renewed before the deadline");
                return;
            }
            failure = match self.renew_before(deadline).await {
                Ok(true) => None,
                Ok(false) => {
                    warn!(lease = %self.name, "another one leads now");
                    return;
                }
                Err(error) => Some(error.to_string()),
            };
        }
    }

    /// Lets another one take over at once. All work must have stopped.
    pub async fn release(self) {
        let released = async {
            // Read again: a renewal that was cancelled may have been stored all the same.
            let mut lease = self.client.get(&LEASES, &self.namespace, &self.name).await?;
            if lease.text("/spec/holderIdentity") == self.identity {
                lease["spec"]["holderIdentity"] = "".into();
                lease["spec"]["leaseDurationSeconds"] = 1.into();
                self.client.update(&LEASES, &lease).await?;
            }
            Ok(())
        };
        let released = tokio::time::timeout(self.timings.renew_deadline, released).await;
        if let Err(error) = released.unwrap_or_else(|late| Err(transport(late))) {
            info!(lease = %self.name, %error, "lease not released, it runs out by itself");
        }
    }

    async fn renew_before(&mut self, deadline: Instant) -> Result<bool, Error> {
        let began = Instant::now();
        let is_mine = tokio::time::timeout_at(deadline, self.renew()).await.map_err(transport)??;
        if is_mine {
            self.renewed = began;
        }
        Ok(is_mine)
    }

    /// Takes or renews the lease. False if another process holds it.
    async fn renew(&mut self) -> Result<bool, Error> {
        let now = OffsetDateTime::now_utc().format(MICRO_TIME).unwrap_or_default();
        let current = match self.client.get(&LEASES, &self.namespace, &self.name).await {
            Ok(lease) => lease,
            Err(error) if error.is_not_found() => {
                let lease = json!({
                    "kind": "Lease",
                    "apiVersion": "coordination.k8s.io/v1",
                    "metadata": {"namespace": self.namespace, "name": self.name},
                    "spec": {
                        "holderIdentity": self.identity,
                        "leaseDurationSeconds": self.timings.lease_seconds(),
                        "acquireTime": now,
                        "renewTime": now,
                        "leaseTransitions": 0,
                    },
                });
                return self.settle(self.client.create(&LEASES, &lease).await);
            }
            Err(error) => return Err(error),
        };

        if self.seen.as_ref().is_none_or(|(last, _)| last["spec"] != current["spec"]) {
            self.seen = Some((current.clone(), Instant::now()));
        }
        let mine = current.text("/spec/holderIdentity") == self.identity;
        let held = Duration::from_secs(current.int("/spec/leaseDurationSeconds").unwrap_or(0).unsigned_abs());
        let fresh = self.seen.as_ref().is_some_and(|(_, at)| at.elapsed() < held);
        if !mine && fresh && !current.text("/spec/holderIdentity").is_empty() {
            return Ok(false);
        }

        let mut next = current;
        if !mine {
            next["spec"]["acquireTime"] = now.as_str().into();
            next["spec"]["leaseTransitions"] = (next.int("/spec/leaseTransitions").unwrap_or(0) + 1).into();
        }
        next["spec"]["holderIdentity"] = self.identity.as_str().into();
        next["spec"]["leaseDurationSeconds"] = self.timings.lease_seconds().into();
        next["spec"]["renewTime"] = now.into();
        self.settle(self.client.update(&LEASES, &next).await)
    }

    fn settle(&mut self, written: Result<Object, Error>) -> Result<bool, Error> {
        self.seen = Some((written?, Instant::now()));
        Ok(true)
    }
}
