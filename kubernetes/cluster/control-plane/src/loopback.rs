//! Clients for the components in the API server's process.

use std::sync::Arc;

use api_client::{Client, Service};
use credentials::{
    certificates,
    generation::{Credentials, KeyGeneration},
};
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use tower::ServiceExt as _;

/// Upstream's role for this user may list and watch every resource, so the shared informers use it too.
pub(crate) const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";

/// In-process access to the API server. A request skips the socket, but not authentication, authorization or admission.
///
/// All its clients share one informer for each kind. Every other request has the client's own identity.
#[derive(Clone)]
pub struct Loopback {
    service: Service,
    credentials: Credentials,
    /// The client that lists and watches for the shared informers.
    reader: Client,
}

impl Loopback {
    pub fn new(service: Service, credentials: Credentials) -> Result<Self, certificates::Error> {
        let service = on_this_runtime(service);
        let reader =
            authenticated(&service, &credentials, CONTROLLER_MANAGER, &[])?.with_user_agent("rudder-informers");
        Ok(Self { service, credentials, reader })
    }

    pub fn client(&self, user: &str, groups: &[&str]) -> Result<Client, certificates::Error> {
        Ok(authenticated(&self.service, &self.credentials, user, groups)?.with_informers_of(&self.reader))
    }

    /// Returns a client for a service account in `kube-system`.
    pub fn service_account(&self, name: &str) -> Result<Client, certificates::Error> {
        let groups = ["system:serviceaccounts", "system:serviceaccounts:kube-system"];
        self.client(&format!("system:serviceaccount:kube-system:{name}"), &groups)
    }
}

/// Serves the requests that come from another runtime, the kubelet's, on this one. The API server's locks and shared
/// watches must not depend on threads that a hung disk can block.
fn on_this_runtime(service: Service) -> Service {
    let home = Handle::current();
    Service::new(tower::service_fn(move |request: http::Request<api_client::Body>| {
        let home = home.clone();
        let response = service.clone().oneshot(request).boxed();
        async move {
            if Handle::current().id() == home.id() {
                response.await
            } else {
                AbortOnDropHandle::new(home.spawn(response)).await?
            }
        }
    }))
}

fn authenticated(
    service: &Service,
    credentials: &Credentials,
    user: &str,
    groups: &[&str],
) -> Result<Client, certificates::Error> {
    let credentials = credentials.clone();
    let user = user.to_owned();
    let groups: Vec<String> = groups.iter().map(|group| (*group).to_owned()).collect();
    let current = credentials.borrow().clone();
    let issue = move |current: &KeyGeneration| {
        let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
        current.keys.authority.peer_certificates(&user, &groups).map(|issued| (current.state.generation, issued))
    };
    let issued = Arc::new(Mutex::new(issue(&current)?));
    let service = service.clone().map_request(move |mut request: http::Request<api_client::Body>| {
        let current = credentials.borrow().clone();
        let mut issued = issued.lock();
        // The authority may have been rotated.
        if issued.0 != current.state.generation {
            match issue(&current) {
                Ok(renewed) => *issued = renewed,
                Err(error) => tracing::error!("{error}"),
            }
        }
        request.extensions_mut().insert(issued.1.clone());
        request
    });
    Ok(Client::over(Service::new(service)))
}

#[cfg(test)]
mod tests {
    use api_client::{Body, BoxError, body};
    use api_types::core;
    use apiserver::PeerCertificates;
    use http::{Request, Response};
    use tokio::sync::watch;

    use super::*;

    /// A fake API server that has no objects and records the verb and the user of each request.
    fn recorder(requests: watch::Sender<Vec<String>>) -> Service {
        Service::new(tower::service_fn(move |request: Request<Body>| {
            let PeerCertificates(chain) = request.extensions().get().unwrap();
            let user = x509_parser::parse_x509_certificate(&chain[0]).unwrap().1.subject().to_string();
            let is_watch = request.uri().query().is_some_and(|query| query.contains("watch="));
            let verb = if is_watch { "WATCH" } else { request.method().as_str() };
            requests.send_modify(|requests| requests.push(format!("{verb} {user}")));
            async move {
                if is_watch {
                    std::future::pending::<()>().await;
                }
                Ok::<_, BoxError>(Response::new(body(r#"{"metadata":{"resourceVersion":"1"},"items":[]}"#)))
            }
        }))
    }

    #[tokio::test]
    async fn components_share_one_watch_and_write_as_themselves() {
        let directory = tempfile::tempdir().unwrap();
        let (_, credentials) = watch::channel(Arc::new(KeyGeneration::open(directory.path()).unwrap()));
        let (sender, mut requests) = watch::channel(Vec::new());
        let loopback = Loopback::new(recorder(sender), credentials).unwrap();
        let clients = [
            loopback.client("system:kube-scheduler", &[]).unwrap().with_user_agent("kube-scheduler"),
            loopback.client("system:node:a", &["system:nodes"]).unwrap(),
            loopback.service_account("service-controller").unwrap(),
        ];
        let informers = clients.each_ref().map(Client::informer::<core::Service>);
        for informer in &informers {
            informer.synced().await;
        }
        requests.wait_for(|requests| requests.iter().any(|request| request.starts_with("WATCH"))).await.unwrap();
        clients[0].api().create(&core::Event::default()).await.unwrap();
        assert_eq!(
            *requests.borrow(),
            [
                "GET CN=system:kube-controller-manager",
                "WATCH CN=system:kube-controller-manager",
                "POST CN=system:kube-scheduler"
            ]
        );
    }
}
