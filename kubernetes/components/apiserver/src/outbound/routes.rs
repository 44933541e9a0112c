//! How a webhook's requests reach a Service, or the egress selector's proxy.

use std::{
    io,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, Uri, header};
use http_client::{Client, Connection, Dialer, Error, Settings, host_and_port, join_host_port};
use hyper::body::Incoming;
use rustls::pki_types::ServerName;

use super::service_resolver::resolve_service;
use crate::{
    loopback::View,
    transport::{Egress, Network},
};

/// The name and namespace of the Service in a URL, if it names one.
fn service_of(url: &Uri) -> Option<(&str, &str)> {
    url.host()?.strip_suffix(".svc")?.split_once('.')
}

/// Picks an address of the Service that `url` names.
async fn resolve(view: &Weak<dyn View>, url: &Uri) -> io::Result<(String, u16)> {
    let (name, namespace) = service_of(url).ok_or_else(|| io::Error::other("the URL names no Service"))?;
    let (_, port) = host_and_port(url);
    let view = view.upgrade().ok_or_else(|| io::Error::other("the server is stopping"))?;
    resolve_service(&*view, namespace, name, port, view.route()).await.map_err(|(_, why)| io::Error::other(why))
}

/// Dials names like `web.default.svc` through the service resolver, and others through their network's proxy.
pub struct ClusterDialer {
    /// Weak, to avoid a reference cycle: the view may own the client.
    view: Weak<dyn View>,
    egress: Egress,
    network: Network,
}

impl ClusterDialer {
    pub fn new(view: &Arc<dyn View>, network: Network) -> Self {
        Self { view: Arc::downgrade(view), egress: view.egress(), network }
    }
}

impl Dialer for ClusterDialer {
    fn serves(&self, url: &Uri) -> bool {
        service_of(url).is_some() || self.egress.proxy(self.network).is_some()
    }

    fn dial<'a>(&'a self, url: &'a Uri) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move {
            if let Some(proxy) = self.egress.proxy(self.network).filter(|_| service_of(url).is_none()) {
                let (host, port) = host_and_port(url);
                return proxy.connect(host, port).await;
            }
            let (host, port) = resolve(&self.view, url).await?;
            self.egress.to_cluster(&host, port).await
        })
    }
}

/// Dials the endpoints of a Service, which are always in the cluster.
struct EndpointDialer(Egress);

impl Dialer for EndpointDialer {
    fn serves(&self, _: &Uri) -> bool {
        true
    }

    fn dial<'a>(&'a self, url: &'a Uri) -> BoxFuture<'a, io::Result<Connection>> {
        let (host, port) = host_and_port(url);
        Box::pin(self.0.to_cluster(host, port))
    }
}

/// Spreads the calls of a Service over its endpoints. The pool keeps connections by the host in the URL, so that must
/// be the endpoint: with the Service's name, an idle connection would take all calls to one replica.
pub struct Balancer {
    /// It verifies certificates against the Service's name.
    client: Client,
    service: Uri,
    view: Weak<dyn View>,
}

impl Balancer {
    /// Returns `None` unless `url` names a Service and an endpoint is to be picked for each call.
    pub fn new(url: &str, settings: &Settings, view: &Arc<dyn View>) -> Option<Self> {
        let service = url.parse::<Uri>().ok().filter(|url| view.balances_webhooks() && service_of(url).is_some())?;
        let name = ServerName::try_from(service.host()?.to_owned()).ok()?;
        let client = Client::new(Settings {
            server_name: settings.server_name.clone().or(Some(name)),
            http2: false,
            dialer: Some(Arc::new(EndpointDialer(view.egress()))),
            ..settings.clone()
        });
        Some(Self { client, service, view: Arc::downgrade(view) })
    }

    /// Whether `url` is on the Service. A redirect may lead elsewhere.
    pub fn serves(&self, url: &Uri) -> bool {
        host_and_port(url) == host_and_port(&self.service)
    }

    /// Sends a request for the Service to one of its endpoints.
    pub async fn round_trip(&self, mut request: Request<Bytes>) -> Result<Response<Incoming>, Error> {
        let invalid = |error: http::Error| Error::Url(error.to_string());
        let (host, port) = resolve(&self.view, &self.service).await.map_err(Error::Connect)?;
        let (name, service_port) = host_and_port(&self.service);
        let service = join_host_port(name, service_port).parse().map_err(http::Error::from).map_err(invalid)?;
        request.headers_mut().insert(header::HOST, service);
        let url = http::uri::Builder::from(request.uri().clone()).authority(join_host_port(&host, port));
        *request.uri_mut() = url.build().map_err(invalid)?;
        self.client.round_trip(request).await
    }
}
