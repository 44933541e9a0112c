//! Acquires, renews and releases one Lease.

use std::{convert::Infallible, net::IpAddr, time::Duration};

use api_client::{Client, EventRecorder, Informer, Kind, Selection, Subscription, resource::LEASES};
use api_types::{Json as _, coordination::Lease};
use apiserver::{Fence, Servers};
use host::supervisor::Supervisor;
use schema::{Object, ObjectExt as _, time};
use serde_json::json;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{info, warn};

use super::{Leadership, Term};

const NAMESPACE: &str = "kube-system";
/// `ADDRESS IDENTITY` of the last holder whose writes were fenced. Other holders leave it as it is, and are waited for.
const FENCED_HOLDER: &str = "rudder.io/fenced-holder";

const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The Lease's duration. It is below the nodes' grace period: nobody could report during an outage of the store, so a
/// long one must end the term, and the next term gives each node its full time again.
const DURATION: Duration = Duration::from_secs(30);
/// Nobody waits to take over from the only server, and restarting its controllers would add to an overload. This does
/// not apply with an external store, which can be away while the server runs.
const DURATION_ALONE: Duration = Duration::from_secs(180);
/// The holder stops this long before others may take its Lease.
const EXPIRY_MARGIN: Duration = Duration::from_secs(5);

/// This server in the elections.
#[derive(Clone)]
pub struct Candidate {
    /// It survives a restart, so the new process takes its Leases over at once.
    pub identity: String,
    /// The advertised address of its API server.
    pub address: IpAddr,
    pub servers: Servers,
    /// Whether a single entry in `servers` gets [`DURATION_ALONE`].
    pub may_be_alone: bool,
    /// A client that may watch Leases, and has the informers that the leaders use.
    pub reader: Client,
}

impl Candidate {
    /// Competes for a Lease in `kube-system` until the supervisor stops. `client` may write that Lease.
    pub fn campaign(&self, supervisor: &mut Supervisor, name: &'static str, client: Client) -> Leadership {
        let (terms, leadership) = watch::channel(None);
        let candidate = self.clone();
        supervisor.spawn(name, move |stop| {
            let selection = Selection::all().namespace(NAMESPACE).fields(format!("metadata.name={name}"));
            let changes = Informer::start(candidate.reader.clone(), selection).subscribe();
            let candidate = candidate.clone();
            let client = client.clone();
            let terms = terms.clone();
            Campaign { candidate, name, client, changes, terms, is_cache_current: None }.run(stop)
        });
        Leadership(leadership)
    }

    fn fenced_holder(&self) -> String {
        format!("{} {}", self.address, self.identity)
    }

    fn set_renewed(&self, lease: &mut Object, servers: &[IpAddr]) {
        let duration = if self.may_be_alone && servers.len() <= 1 { DURATION_ALONE } else { DURATION };
        lease["spec"]["leaseDurationSeconds"] = duration.as_secs().into();
        lease["spec"]["renewTime"] = time::format_micro(time::now()).into();
    }
}

struct Campaign {
    candidate: Candidate,
    name: &'static str,
    client: Client,
    changes: Subscription<Lease>,
    terms: watch::Sender<Option<Term>>,
    /// Whether the informers cannot lack a leader's writes, because nobody has led since the process started. `None` until
    /// the Lease is first read.
    is_cache_current: Option<bool>,
}

/// Another holder's `spec`, and when it was first seen by the local clock.
type Observed = Option<(Object, Instant)>;

enum Attempt {
    Acquired(Object),
    /// The Lease is another's for at most this long.
    Wait(Duration),
}

impl Campaign {
    async fn run(mut self, stop: CancellationToken) -> Result<(), Infallible> {
        let leads = controllers::leads(self.name);
        while let Some(lease) = stop.run_until_cancelled(self.acquire()).await {
            info!(lease = self.name, "leading");
            let term = Term { fence: Fence::new(&lease), ended: CancellationToken::new(), tasks: TaskTracker::new() };
            let end_of_term = term.ended.clone().drop_guard();
            self.record_event(&term, &lease);
            let is_cache_current = self.is_cache_current.replace(false) == Some(true);
            let reader = self.candidate.reader.clone();
            let terms = self.terms.clone();
            let work = async {
                if !is_cache_current {
                    stop.run_until_cancelled(reader.refresh_informers(lease.resource_version())).await;
                }
                terms.send_replace(Some(term.clone()));
                stop.cancelled().await;
                term.tasks.close();
                term.tasks.wait().await;
            };
            leads.set(1);
            let lost = tokio::select! {
                cause = self.hold(&term.fence, duration_of(&lease)) => Some(cause),
                () = term.fence.refused() => Some("another server has taken it".to_owned()),
                () = work => None,
            };
            drop(end_of_term);
            leads.set(0);
            let Some(cause) = lost else {
                self.release(&term.fence).await;
                break;
            };
            warn!(lease = self.name, "lease lost: {cause}");
            // Two processes with one identity would otherwise take turns without a pause.
            stop.run_until_cancelled(sleep(RETRY_DELAY)).await;
        }
        Ok(())
    }

    async fn acquire(&mut self) -> Object {
        let mut observed = None;
        let mut has_warned = false;
        loop {
            let delay = match self.try_acquire(&mut observed).await {
                Ok(Attempt::Acquired(lease)) => return lease,
                Ok(Attempt::Wait(delay)) => delay,
                Err(error) => {
                    let is_race = error.downcast_ref::<api_client::Error>().and_then(|it| it.code()) == Some(409);
                    if !is_race && !std::mem::replace(&mut has_warned, true) {
                        warn!(lease = self.name, %error, "cannot acquire the lease, retrying");
                    }
                    RETRY_DELAY
                }
            };
            self.is_cache_current = Some(false);
            tokio::select! {
                _ = self.changes.recv() => {}
                () = self.candidate.servers.changed() => {}
                () = sleep(delay) => {}
            }
        }
    }

    async fn try_acquire(&mut self, observed: &mut Observed) -> anyhow::Result<Attempt> {
        let found = match self.client.get(&LEASES, NAMESPACE, self.name).await {
            Err(error) if error.is_not_found() => None,
            found => Some(found?),
        };
        let identity = self.candidate.identity.as_str();
        let own = self.candidate.fenced_holder();
        self.is_cache_current.get_or_insert(found.as_ref().is_none_or(|it| it.annotation(FENCED_HOLDER) == Some(&own)));
        // This read comes second, so that it shows a holder that has only just registered.
        let servers = self.candidate.servers.read().await?;
        if !servers.contains(&self.candidate.address) {
            // The others would take the Lease away at once.
            return Ok(Attempt::Wait(RETRY_DELAY));
        }
        let mut lease = found.clone().unwrap_or_else(|| {
            let metadata = json!({"namespace": NAMESPACE, "name": self.name});
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata, "spec": {}})
        });
        let holder = lease.text("/spec/holderIdentity");
        if holder != identity && !holder.is_empty() && !has_dropped_out(&lease, &servers) {
            let since = observed.take().filter(|(spec, _)| *spec == lease["spec"]).map_or(Instant::now(), |it| it.1);
            *observed = Some((lease["spec"].clone(), since));
            if let Some(left) = duration_of(&lease).checked_sub(since.elapsed()) {
                return Ok(Attempt::Wait(left));
            }
        }
        let transitions =
            lease.int("/spec/leaseTransitions").unwrap_or(0) + i64::from(found.is_some() && holder != identity);
        lease["metadata"]["annotations"][FENCED_HOLDER] = own.into();
        lease["spec"]["holderIdentity"] = identity.into();
        lease["spec"]["leaseTransitions"] = transitions.min(i32::MAX.into()).into();
        // A new time also ends an earlier term of the same identity.
        lease["spec"]["acquireTime"] = time::format_micro(time::now()).into();
        self.candidate.set_renewed(&mut lease, &servers);
        Ok(Attempt::Acquired(match found {
            Some(_) => self.client.update(&LEASES, &lease).await?,
            None => self.client.create(&LEASES, &lease).await?,
        }))
    }

    /// Renews the Lease until it is lost, and returns the cause.
    async fn hold(&mut self, fence: &Fence, duration: Duration) -> String {
        let deadline_of = |renewed: Instant, duration: Duration| renewed + duration.saturating_sub(EXPIRY_MARGIN);
        let mut deadline = deadline_of(Instant::now(), duration);
        let mut delay = RENEW_INTERVAL;
        let mut failure = None;
        loop {
            let taken =
                async { while self.changes.recv().await.new.is_some_and(|lease| fence.is_held(&lease.to_json())) {} };
            tokio::select! {
                // The change may be from before this term, so the renewal decides.
                () = taken => {}
                () = sleep_until(deadline.min(Instant::now() + delay)) => {}
            }
            let began = Instant::now();
            let servers = self.candidate.servers.last_seen();
            match timeout_at(deadline, self.update(fence, |lease| self.candidate.set_renewed(lease, &servers))).await {
                Ok(Ok(Some(lease))) => {
                    (deadline, delay, failure) = (deadline_of(began, duration_of(&lease)), RENEW_INTERVAL, None);
                }
                Ok(Ok(None)) => return "another server has taken it".to_owned(),
                Ok(Err(error)) if began < deadline => (delay, failure) = (RETRY_DELAY, Some(error.to_string())),
                _ => return format!("not renewed in time: {}", failure.as_deref().unwrap_or("no response")),
            }
        }
    }

    /// Lets another server take over at once.
    async fn release(&self, fence: &Fence) {
        let release = self.update(fence, |lease| {
            lease["spec"]["holderIdentity"] = "".into();
            lease["spec"]["leaseDurationSeconds"] = 1.into();
        });
        if !matches!(timeout(RELEASE_TIMEOUT, release).await, Ok(Ok(_))) {
            info!(lease = self.name, "lease not released");
        }
    }

    /// `None` if the term has ended.
    async fn update(&self, fence: &Fence, change: impl Fn(&mut Object)) -> Result<Option<Object>, api_client::Error> {
        let mut lease = match self.client.get(&LEASES, NAMESPACE, self.name).await {
            Err(error) if error.is_not_found() => return Ok(None),
            found => found?,
        };
        if !fence.is_held(&lease) {
            return Ok(None);
        }
        change(&mut lease);
        self.client.update(&LEASES, &lease).await.map(Some)
    }

    fn record_event(&self, term: &Term, lease: &Object) {
        let identity = &self.candidate.identity;
        if let Ok(lease) = Lease::from_json(lease) {
            let events = EventRecorder::new(term.fence(&self.client), self.name, "");
            events.record(&lease, Kind::Normal, "LeaderElection", format!("{identity} became leader"));
        }
    }
}

fn duration_of(lease: &Object) -> Duration {
    Duration::from_secs(lease.int("/spec/leaseDurationSeconds").unwrap_or(0).unsigned_abs())
}

/// Whether the holder's writes are fenced and its API server is gone.
fn has_dropped_out(lease: &Object, servers: &[IpAddr]) -> bool {
    lease.annotation(FENCED_HOLDER).and_then(|fenced| fenced.split_once(' ')).is_some_and(|(address, identity)| {
        identity == lease.text("/spec/holderIdentity") && address.parse().is_ok_and(|it| !servers.contains(&it))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fenced_holder_is_replaced_before_its_lease_expires() {
        let lease = |holder: &str| json!({"metadata": {"annotations": {FENCED_HOLDER: "10.0.0.1 a"}}, "spec": {"holderIdentity": holder}});
        let [a, b] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
        assert!(has_dropped_out(&lease("a"), &[b]));
        assert!(!has_dropped_out(&lease("a"), &[a, b]));
        assert!(!has_dropped_out(&lease("upstream"), &[b]));
        assert!(!has_dropped_out(&json!({"spec": {"holderIdentity": "a"}}), &[b]));
    }
}
