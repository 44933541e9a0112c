//! Leader election: of several replicas, only the holder of a Lease works.

use std::time::Duration;

use api_types::{
    coordination::{Lease, LeaseSpec},
    meta::ObjectMeta,
};
use rand::Rng;
use time::OffsetDateTime;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::{BoxError, Client, Error, EventRecorder, Kind, Service, transport::transport};

/// Waits between attempts to acquire a lease are up to this much longer than the retry period.
const JITTER: f64 = 1.2;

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
    fn lease_seconds(&self) -> i32 {
        let seconds = self.lease_duration.as_secs() + u64::from(self.lease_duration.subsec_nanos() > 0);
        seconds.try_into().unwrap_or(i32::MAX)
    }
}

/// Another process may lead now.
#[derive(Debug, thiserror::Error)]
#[error("leader lease lost")]
pub struct LeaseLost;

/// The time during which this process leads.
#[derive(Clone)]
pub struct Term(CancellationToken);

impl Term {
    /// A client that sends nothing after the term, and uses the same informers. Aborted tasks end a moment later and
    /// event recorders drain their queues, so cancelling the work alone would not stop all writes.
    pub fn fence(&self, client: &Client) -> Client {
        let ended = self.0.clone();
        let inner = client.clone();
        let service = tower::service_fn(move |request| {
            let ended = ended.clone();
            let inner = inner.clone();
            async move {
                tokio::select! {
                    biased;
                    () = ended.cancelled() => Err(BoxError::from("this process no longer holds the leader lease")),
                    response = inner.send(request) => response.map_err(|error| match error {
                        Error::Transport(cause) => cause,
                        other => other.into(),
                    }),
                }
            }
        });
        Client::over(Service::new(service)).with_informers_of(client)
    }
}

pub struct LeaderLease {
    client: Client,
    namespace: String,
    name: String,
    identity: String,
    /// The last observed record and when it was observed, by the local clock, because the machines' clocks differ.
    observed: Option<(LeaseSpec, Instant)>,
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
            observed: None,
            timings: LeaseTimings::default(),
            renewed: Instant::now(),
        }
    }

    pub fn with_timings(self, timings: LeaseTimings) -> Self {
        Self { timings, ..self }
    }

    /// Acquires the lease, runs `work` while holding it, and releases it when `work` ends, which it must do after `stop`.
    /// If the lease is lost, `work` is cancelled. `component` is the source of the `LeaderElection` event.
    pub async fn lead<F: Future<Output = ()>>(
        mut self,
        component: &str,
        stop: &CancellationToken,
        work: impl FnOnce(Term) -> F,
    ) -> Result<(), LeaseLost> {
        let Some(lease) = stop.run_until_cancelled(self.acquire()).await else { return Ok(()) };
        let term = Term(CancellationToken::new());
        let end_of_term = term.0.clone().drop_guard();
        let events = EventRecorder::new(term.fence(&self.client), component, "");
        events.record(&lease, Kind::Normal, "LeaderElection", format!("{} became leader", self.identity));
        tokio::select! {
            biased;
            () = self.hold() => return Err(LeaseLost),
            () = work(term) => drop(end_of_term),
        }
        self.release().await;
        Ok(())
    }

    /// Waits until this process holds the lease, and returns the Lease.
    pub async fn acquire(&mut self) -> Lease {
        let mut warned = false;
        loop {
            match self.renew_before(Instant::now() + self.timings.renew_deadline).await {
                Ok(Some(lease)) => {
                    info!(lease = %self.name, "leading");
                    return lease;
                }
                Ok(None) => {}
                // Another candidate was faster.
                Err(error) if error.is_conflict() || error.is_already_exists() => {}
                Err(error) if !warned => {
                    warned = true;
                    warn!(lease = %self.name, %error, "cannot acquire the lease, retrying");
                }
                Err(_) => {}
            }
            // A lease expires without any write, so there is no event to wait for.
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
                Ok(Some(_)) => None,
                Ok(None) => {
                    warn!(lease = %self.name, "lease lost: another process holds it");
                    return;
                }
                Err(error) => Some(error.to_string()),
            };
        }
    }

    /// Lets another process take over at once. All work must have stopped.
    pub async fn release(self) {
        let released = async {
            // Read again: a renewal that was cancelled may have been stored all the same.
            let mut lease: Lease = self.client.api().get(&self.namespace, &self.name).await?;
            if lease.spec.holder_identity.as_deref() == Some(&self.identity) {
                lease.spec.holder_identity = Some("".into());
                lease.spec.lease_duration_seconds = Some(1);
                self.client.api().update(&lease).await?;
            }
            Ok(())
        };
        let released = tokio::time::timeout(self.timings.renew_deadline, released).await;
        if let Err(error) = released.unwrap_or_else(|late| Err(transport(late))) {
            info!(lease = %self.name, %error, "lease not released, it will expire");
        }
    }

    async fn renew_before(&mut self, deadline: Instant) -> Result<Option<Lease>, Error> {
        let began = Instant::now();
        let written = tokio::time::timeout_at(deadline, self.renew()).await.map_err(transport)??;
        if let Some(lease) = &written {
            self.observed = Some((lease.spec.clone(), Instant::now()));
            self.renewed = began;
        }
        Ok(written)
    }

    /// Takes or renews the lease. `None` if another process holds it.
    async fn renew(&mut self) -> Result<Option<Lease>, Error> {
        let now = Some(OffsetDateTime::now_utc().into());
        let hold = |spec: &mut LeaseSpec| {
            spec.holder_identity = Some(self.identity.as_str().into());
            spec.lease_duration_seconds = Some(self.timings.lease_seconds());
            spec.renew_time = now;
        };
        let mut lease: Lease = match self.client.api().get(&self.namespace, &self.name).await {
            Err(error) if error.is_not_found() => {
                let mut lease = Lease { metadata: ObjectMeta::named(&self.namespace, &self.name), ..Lease::default() };
                (lease.spec.acquire_time, lease.spec.lease_transitions) = (now, Some(0));
                hold(&mut lease.spec);
                return self.client.api().create(&lease).await.map(Some);
            }
            lease => lease?,
        };

        let spec = &mut lease.spec;
        if self.observed.as_ref().is_none_or(|(last, _)| last != spec) {
            self.observed = Some((spec.clone(), Instant::now()));
        }
        let holder = spec.holder_identity.as_deref().unwrap_or_default();
        if holder != self.identity {
            let duration = Duration::from_secs(spec.lease_duration_seconds.unwrap_or(0).unsigned_abs().into());
            if !holder.is_empty() && self.observed.as_ref().is_some_and(|(_, at)| at.elapsed() < duration) {
                return Ok(None);
            }
            spec.acquire_time = now;
            spec.lease_transitions = Some(spec.lease_transitions.unwrap_or(0).saturating_add(1));
        }
        hold(spec);
        self.client.api().update(&lease).await.map(Some)
    }
}
