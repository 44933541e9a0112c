//! A worker's choice of API server. The balancer is a service inside the process, so it opens no port.
//!
//! All requests go to one server, which confirms its readiness every second in one long response. When it is not ready
//! or falls silent, the worker moves to the first [candidate](candidates) that is ready, and its open requests and
//! watches end with an error. While no candidate does better it stays, because an overloaded server would only get more
//! lists.

pub mod announcement;
mod candidates;
mod link;
mod tunnel;

use std::{collections::HashMap, convert::Infallible, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use api_client::{Body, Client, Informer, Selection, Service};
use api_types::discovery::EndpointSlice;
use cluster_config::data_dir::DataDir;
use futures::{StreamExt as _, stream::FuturesUnordered};
use host::supervisor::Supervisor;
use http::{Request, StatusCode};
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use self::{
    candidates::{Candidate, KnownServers},
    link::{Link, Readiness},
    tunnel::Tunnel,
};

/// A silent server is left after the sum of these three times at most.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
const LAST_PROBE_TIMEOUT: Duration = Duration::from_millis(400);
/// The least time between two probes, however many requests fail.
const PROBE_PAUSE: Duration = Duration::from_millis(100);
/// Candidates are tried in random order at this distance, which spreads the workers over the servers.
const STAGGER: Duration = Duration::from_millis(30);
/// After this time a search starts again, with new connections and the current candidates.
const SEARCH_ROUND: Duration = Duration::from_secs(5);
/// Requests wait for the next server during this first part of an outage. Failures would make their senders back off.
const HOLD_REQUESTS: Duration = Duration::from_secs(5);
/// How long the worker must have been without a server before it follows an [`announcement`].
const FOLLOW_ANNOUNCEMENT_AFTER: Duration = Duration::from_secs(10);
/// The same for a server that the cluster has left behind: longer than a reboot, and shorter than the pods' toleration.
const LAST_RESORT_AFTER: Duration = Duration::from_secs(240);

/// The URLs at which a worker that has joined this address looks for an API server.
pub fn urls(data_dir: &DataDir, joined: &str) -> Vec<String> {
    let url = |candidate| match candidate {
        Candidate::Joined => joined.to_owned(),
        Candidate::Server(address) => format!("https://{address}"),
    };
    KnownServers::read(data_dir.known_servers(), joined).candidates().into_iter().map(url).collect()
}

#[derive(Clone)]
pub struct Balancer(Arc<Shared>);

struct Shared {
    kubeconfig: PathBuf,
    known: Mutex<KnownServers>,
    link: Mutex<Link>,
    /// `None` while the server is ready.
    outage: Mutex<Option<Outage>>,
    outage_ended: Notify,
    request_failed: Notify,
}

struct Outage {
    began: Instant,
    /// The address that a server has sent during the outage.
    announced: Option<SocketAddr>,
}

impl Outage {
    fn begin() -> Self {
        Self { began: Instant::now(), announced: None }
    }
}

impl Balancer {
    /// Begins with a random one of the known servers. `joined` is the address that was given to `rudder join`.
    pub fn new(data_dir: &DataDir, joined: &str) -> Result<Self, api_client::Error> {
        let kubeconfig = data_dir.node_conf();
        let known = KnownServers::read(data_dir.known_servers(), joined);
        let mut candidates = known.candidates();
        candidates.shuffle(&mut rand::rng());
        Ok(Self(Arc::new(Shared {
            link: Mutex::new(Link::new(&kubeconfig, candidates[0])?),
            kubeconfig,
            known: Mutex::new(known),
            outage: Mutex::new(Some(Outage::begin())),
            outage_ended: Notify::new(),
            request_failed: Notify::new(),
        })))
    }

    /// A client with the node's identity, whose requests go to the current server.
    pub fn client(&self) -> Client {
        let shared = self.0.clone();
        Client::over(Service::new(tower::service_fn(move |request: Request<Body>| {
            let shared = shared.clone();
            async move {
                shared.wait_for_server().await;
                let result = shared.link().send(request).await;
                // The response that confirms the server's readiness was authenticated only when it began.
                if !result.as_ref().is_ok_and(|response| response.status() != StatusCode::UNAUTHORIZED) {
                    shared.request_failed.notify_one();
                }
                result
            }
        })))
    }

    /// `kubelet` is where this machine reaches its own kubelet.
    pub fn start(&self, supervisor: &mut Supervisor, kubelet: SocketAddr) {
        let balancer = self.clone();
        supervisor.spawn("balancer", move |stop| {
            let balancer = balancer.clone();
            async move {
                let both = async { tokio::join!(balancer.0.monitor(), balancer.discover(kubelet)) };
                stop.run_until_cancelled(both).await;
                Ok::<_, Infallible>(())
            }
        });
    }

    /// Keeps the list of servers up to date with the endpoints of the `kubernetes` Service, and offers each a tunnel.
    async fn discover(&self, kubelet: SocketAddr) {
        let selection = Selection::all().namespace("default").fields("metadata.name=kubernetes");
        let mut changes = Informer::<EndpointSlice>::start(self.client(), selection).subscribe();
        let mut tunnels: HashMap<SocketAddr, AbortOnDropHandle<()>> = HashMap::new();
        loop {
            let Some(slice) = changes.recv().await.new else { continue };
            let servers = candidates::addresses(&slice);
            if let Err(error) = self.0.known.lock().update(&servers) {
                warn!(%error, "the list of servers could not be saved");
            }
            tunnels.retain(|server, _| servers.contains(server));
            for server in servers {
                let tunnel = Tunnel { kubeconfig: self.0.kubeconfig.clone(), server, kubelet };
                tunnels.entry(server).or_insert_with(|| AbortOnDropHandle::new(host::task::spawn(tunnel.offer())));
            }
        }
    }
}

impl Shared {
    fn link(&self) -> Link {
        self.link.lock().clone()
    }

    async fn wait_for_server(&self) {
        let ended = self.outage_ended.notified();
        let Some(began) = self.outage.lock().as_ref().map(|outage| outage.began) else { return };
        let _ = timeout_at(began + HOLD_REQUESTS, ended).await;
    }

    async fn monitor(&self) {
        // The first server was a guess, and has no watches to lose yet.
        let mut readiness = self.link().follow_readiness(LAST_PROBE_TIMEOUT).await;
        loop {
            if readiness.is_none() {
                self.outage.lock().get_or_insert_with(Outage::begin);
                self.replace(&self.link()).await;
            }
            *self.outage.lock() = None;
            self.outage_ended.notify_waiters();
            readiness = probe_again(&self.link(), readiness, &self.request_failed).await;
        }
    }

    /// Returns when `current` is ready again, or has been replaced by a link that is.
    async fn replace(&self, current: &Link) {
        loop {
            let next = tokio::select! {
                () = current.ready() => return,
                next = self.search(current) => next,
            };
            if is_better(&next, current).await {
                info!(from = current.server(), to = next.server(), "changing the API server");
                *self.link.lock() = next;
                return current.close();
            }
        }
    }

    /// Returns a new link to a server that is ready. The joined address is a candidate even if it is the current one:
    /// behind a virtual IP, a DNS name or a load balancer, a new connection may reach another server.
    async fn search(&self, current: &Link) -> Link {
        loop {
            let mut candidates = self.known.lock().candidates();
            candidates.extend(self.announced().and_then(|address| self.known.lock().announced(address)));
            if self.outage.lock().as_ref().is_some_and(|outage| outage.began.elapsed() >= LAST_RESORT_AFTER) {
                candidates.extend(self.known.lock().last_resort());
            }
            candidates.retain(|candidate| !candidate.is_server_at(current.server()));
            candidates.shuffle(&mut rand::rng());
            let attempt = async |candidate, position: u32| {
                sleep(STAGGER * position).await;
                // The requests on the current link report what is wrong with the kubeconfig.
                let Ok(link) = Link::new(&self.kubeconfig, candidate) else { return std::future::pending().await };
                link.ready().await;
                link
            };
            let mut attempts: FuturesUnordered<_> =
                candidates.into_iter().zip(0..).map(|(candidate, position)| attempt(candidate, position)).collect();
            tokio::select! {
                Some(link) = attempts.next() => return link,
                () = sleep(SEARCH_ROUND) => {}
            }
        }
    }

    fn announced(&self) -> Option<SocketAddr> {
        self.outage.lock().as_ref().filter(|outage| outage.began.elapsed() >= FOLLOW_ANNOUNCEMENT_AFTER)?.announced
    }
}

/// Waits until the `last` response no longer shows that the server is ready, or a request fails, and then asks again.
/// Returns `None` if the server is not ready or silent.
async fn probe_again(link: &Link, last: Option<Readiness>, request_failed: &Notify) -> Option<Readiness> {
    let due = Instant::now() + PROBE_INTERVAL;
    let falls_silent = async {
        if let Some(last) = last
            && last.falls_silent(PROBE_INTERVAL + PROBE_TIMEOUT).await
        {
            return true;
        }
        // A response that ends at once, as behind a proxy that cuts it off, must not cause a busy loop.
        sleep_until(due).await;
        false
    };
    let failed = async {
        // Many requests fail together, and one probe is enough for them.
        sleep(PROBE_PAUSE).await;
        request_failed.notified().await;
    };
    tokio::select! {
        is_silent = falls_silent => if is_silent { return None },
        () = failed => {}
    }
    link.follow_readiness(PROBE_TIMEOUT).await
}

/// Probes both side by side: `next` must be ready, and `current` must fail or be much slower. All servers are slow during
/// an election in the store or under load, and both links may lead to the same one.
async fn is_better(next: &Link, current: &Link) -> bool {
    let began = Instant::now();
    let current = current.clone();
    let probe = AbortOnDropHandle::new(host::task::spawn(async move { current.is_ready().await }));
    next.is_ready_within(SEARCH_ROUND).await
        && !matches!(timeout(LAST_PROBE_TIMEOUT + began.elapsed(), probe).await, Ok(Ok(true)))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use futures::{FutureExt as _, stream};
    use http::Response;
    use http_body_util::StreamBody;
    use hyper::body::{Bytes, Frame};

    use super::*;

    /// A link whose server answers with this status after this many milliseconds.
    fn link((status, delay): (u16, u64)) -> Link {
        let server = tower::service_fn(move |_: Request<Body>| async move {
            sleep(Duration::from_millis(delay)).await;
            Ok::<_, api_client::BoxError>(Response::builder().status(status).body(api_client::body(""))?)
        });
        Link::over(String::new(), Client::over(Service::new(server)))
    }

    /// A server that is ready for a little over a minute, and then freezes or fails. Returns the number of requests, and
    /// the milliseconds until the failure is noticed.
    async fn failure(can_follow: bool, freezes: bool) -> (u32, u128) {
        let requests = Arc::new(AtomicU32::new(0));
        let end = Instant::now() + Duration::from_millis(60_500);
        let is_ready = move || async move {
            if freezes && Instant::now() >= end {
                std::future::pending::<()>().await;
            }
            Instant::now() < end
        };
        let counted = requests.clone();
        let server = tower::service_fn(move |_: Request<Body>| {
            counted.fetch_add(1, Relaxed);
            let lines = stream::unfold((), move |()| async move {
                // The server's interval.
                sleep(PROBE_INTERVAL).await;
                is_ready().await.then(|| (Ok::<_, api_client::BoxError>(Frame::data(Bytes::from("ok\n"))), ()))
            });
            async move {
                let status = if is_ready().await { 200 } else { 500 };
                let body = if can_follow { Body::new(StreamBody::new(lines)) } else { api_client::body("ok") };
                Ok::<_, api_client::BoxError>(Response::builder().status(status).body(body)?)
            }
        });
        let link = Link::over(String::new(), Client::over(Service::new(server)));
        let mut readiness = link.follow_readiness(PROBE_TIMEOUT).await;
        while readiness.is_some() {
            readiness = probe_again(&link, readiness, &Notify::new()).await;
        }
        (requests.load(Relaxed), end.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn one_long_request_notices_a_failure_as_soon_as_polling() {
        assert_eq!([failure(true, true).await, failure(false, true).await], [(1, 2000), (62, 2000)]);
        assert_eq!([failure(true, false).await, failure(false, false).await], [(2, 500), (62, 500)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_is_left_only_for_a_better_one() {
        for (next, current, is_left) in [
            ((200, 10), (500, 10), true),
            ((200, 10), (200, 1_000), true),
            ((200, 1_800), (200, 60_000), true),
            ((200, 10), (200, 300), false),
            ((200, 1_600), (200, 1_900), false),
            ((500, 2_000), (500, 2_000), false),
            ((200, 60_000), (500, 10), false),
        ] {
            assert_eq!(is_better(&link(next), &link(current)).await, is_left, "{next:?}, {current:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_refuses_the_certificate_is_asked_again() {
        for (status, is_asked) in [(401, true), (404, false), (429, false)] {
            let balancer = Balancer(Arc::new(Shared {
                kubeconfig: PathBuf::new(),
                known: Mutex::new(KnownServers::read(PathBuf::new(), "https://server:6443")),
                link: Mutex::new(link((status, 0))),
                outage: Mutex::new(None),
                outage_ended: Notify::new(),
                request_failed: Notify::new(),
            }));
            assert!(balancer.client().request_bytes(http::Method::GET, "/api", None).await.is_err());
            let has_failed = balancer.0.request_failed.notified().now_or_never().is_some();
            assert_eq!(has_failed, is_asked, "{status}");
        }
    }
}
