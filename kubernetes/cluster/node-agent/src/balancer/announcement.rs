//! How workers learn a server address that is wholly new, as after a restore on another machine.
//!
//! After each start, a server sends its address to every node's kubelet port. The message is only a hint: the worker
//! verifies that server like any other, and tries it only after it has been without a server for a while. A trial
//! restore sends nothing until it is promoted, so it does not take the workers of an original that is down.

use std::{net::SocketAddr, time::Duration};

use api_client::{Client, Trust, body};
use api_types::{
    ApiObject as _,
    core::{Node, NodeAddressType},
};
use credentials::{
    certificates::{self, Subject},
    generation::{Credentials, KeyGeneration},
};
use futures::{StreamExt as _, stream};
use host::{backoff::Backoff, supervisor::Supervisor};
use http::{Request, StatusCode};
use tokio::time::{sleep, timeout};

use super::Balancer;

/// The server's address follows this path.
pub(crate) const PATH: &str = "/rudder/server/";
/// In place of the address, asks for the worker's version. That is the only path on which a worker of 0.4.0 or earlier
/// answers without asking an API server.
pub(crate) const VERSION_REQUEST: &str = "version";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_REQUESTS: usize = 32;
/// The pause between two rounds doubles from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));

impl Balancer {
    /// The worker's side. It answers 200 if the worker has a server, and 202 while it is searching. It also
    /// tells the worker's version.
    pub fn announcement_handler(&self) -> kubelet::Extension {
        let shared = self.0.clone();
        kubelet::Extension::new(PATH, certificates::KUBELET_CLIENT_USER, move |address| {
            if address == VERSION_REQUEST {
                return (StatusCode::OK, version_skew::VERSION);
            }
            let Ok(address) = address.parse() else { return (StatusCode::BAD_REQUEST, "") };
            let mut outage = shared.outage.lock();
            let Some(outage) = outage.as_mut() else { return (StatusCode::OK, "") };
            outage.announced = Some(address);
            (StatusCode::ACCEPTED, "")
        })
    }
}

/// The server's side.
#[derive(Clone)]
pub struct AddressAnnouncer {
    client: Client,
    credentials: Credentials,
    server: SocketAddr,
}

impl AddressAnnouncer {
    /// `client` watches Nodes. `server` is this API server's address.
    pub fn new(client: &Client, credentials: Credentials, server: SocketAddr) -> Self {
        Self { client: client.clone(), credentials, server }
    }

    /// The announcements begin when the future of `may_begin` is ready.
    pub fn start<F: Future<Output = ()> + Send + 'static>(
        self,
        supervisor: &mut Supervisor,
        may_begin: impl Fn() -> F + Send + Sync + 'static,
    ) {
        supervisor.spawn("address announcement", move |stop| {
            let announcer = self.clone();
            let may_begin = may_begin();
            async move {
                if stop.run_until_cancelled(may_begin).await.is_some() {
                    stop.run_until_cancelled(announcer.run()).await;
                }
                anyhow::Ok(())
            }
        });
    }

    /// Returns when each node that exists now has a server, or is deleted.
    async fn run(&self) {
        let nodes = self.client.informer::<Node>();
        nodes.synced().await;
        let mut waiting: Vec<String> = nodes.list("").iter().map(|node| node.name().to_owned()).collect();
        let mut backoff = Backoff::new(PAUSES.0, PAUSES.1);
        while !waiting.is_empty() {
            sleep(backoff.next_delay()).await;
            // Issuing a certificate costs more than a call, so all calls of a round share one.
            let current = self.credentials.borrow().clone();
            let Ok(trust) = kubelet_trust(&current) else { continue };
            let still_waits = async |name: String| {
                let kubelet = kubelet_address(&*nodes.get("", &name)?).filter(|at| at.ip() != self.server.ip())?;
                (!self.has_server(kubelet, &trust).await).then_some(name)
            };
            let answers = stream::iter(waiting).map(still_waits).buffer_unordered(CONCURRENT_REQUESTS);
            waiting = answers.filter_map(std::future::ready).collect().await;
        }
    }

    /// Sends the address. The kubelets of servers do not know the path, and need no more calls.
    async fn has_server(&self, kubelet: SocketAddr, trust: &Trust) -> bool {
        let status = async {
            let client = Client::connect(&format!("https://{kubelet}"), trust, None)?;
            let request = Request::post(format!("{PATH}{}", self.server)).body(body(""))?;
            anyhow::Ok(client.send(request).await?.status())
        };
        matches!(timeout(REQUEST_TIMEOUT, status).await, Ok(Ok(StatusCode::OK | StatusCode::NOT_FOUND)))
    }
}

/// The API server's credentials for kubelets.
pub(crate) fn kubelet_trust(current: &KeyGeneration) -> anyhow::Result<Trust> {
    let authority = &current.keys.authority;
    let identity = authority.issue(&Subject { user: certificates::KUBELET_CLIENT_USER, groups: &[], hosts: &[] })?;
    let authorities = Some(authority.certificate().into());
    Ok(Trust { authorities, identity: Some((identity.certificates, identity.key)) })
}

pub fn kubelet_address(node: &Node) -> Option<SocketAddr> {
    let address = node.status.addresses.iter().find(|address| address.type_ == NodeAddressType::InternalIP)?;
    let port = node.status.daemon_endpoints.kubelet_endpoint.port;
    Some(SocketAddr::new(address.address.parse().ok()?, port.try_into().ok()?))
}
