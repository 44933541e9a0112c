//! An HTTP `CONNECT` proxy on a Unix socket, which the API server's egress selector uses.
//!
//! The addresses of simulated nodes, pods and Services may be real ones on this machine's network, and in a copy they
//! are the original's. So the proxy connects to none of them. In place of a kubelet it answers itself.

use std::{convert::Infallible, net::IpAddr, sync::Arc};

use anyhow::Context as _;
use apiserver::{Egress, Identity};
use host::files;
use http::{Request, Response, StatusCode};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use serde_json::json;
use tokio::net::UnixListener;
use tokio_rustls::TlsAcceptor;

use crate::directory::Directory;

const KUBELET_PORT: u16 = 10250;
/// `rudder why` recognizes this message.
const NO_CONTAINERS: &str =
    "the nodes of `rudder dev` are simulated and run no containers, so there are no logs, exec, attach or port-forward";

/// What the API server can connect to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Webhooks that have a URL, and Services that lead to a loopback address.
    LocalServices,
    /// Not even loopback addresses: a copy may run on a server of the original.
    Nothing,
}

/// Starts the proxy, which runs as long as the runtime. `kubelet` is the certificate of the simulated kubelets.
pub fn start(directory: &Directory, reach: Reach, kubelet: &Identity) -> anyhow::Result<Egress> {
    let chain = CertificateDer::pem_slice_iter(&kubelet.certificates).collect::<Result<Vec<_>, _>>()?;
    let tls = ServerConfig::builder_with_provider(Arc::new(trust::provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(&kubelet.key)?)?;
    let tls = TlsAcceptor::from(Arc::new(tls));
    let socket = directory.socket("egress.sock");
    let listener = UnixListener::bind(&socket).context("the egress proxy's socket")?;
    host::task::spawn(async move {
        // After an error the socket is closed, which refuses all further connections too.
        while let Ok((stream, _)) = listener.accept().await {
            let tls = tls.clone();
            let service = service_fn(move |request| connect(request, reach, tls.clone()));
            host::task::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service).with_upgrades());
        }
    });

    let networks: &[&str] = if reach == Reach::Nothing { &["cluster", "controlplane"] } else { &["cluster"] };
    let connection = json!({"proxyProtocol": "HTTPConnect", "transport": {"uds": {"udsName": socket}}});
    let selections: Vec<_> = networks.iter().map(|name| json!({"name": name, "connection": connection})).collect();
    let configuration = json!({
        "apiVersion": "apiserver.k8s.io/v1beta1", "kind": "EgressSelectorConfiguration", "egressSelections": selections,
    });
    let path = directory.path().join("egress.json");
    files::write(&path, &configuration.to_string(), 0o600)?;
    Egress::read(&path).map_err(anyhow::Error::msg)
}

async fn connect(request: Request<Incoming>, reach: Reach, tls: TlsAcceptor) -> Result<Response<String>, Infallible> {
    let host = request.uri().host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    let port = request.uri().port_u16().unwrap_or_default();
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    if is_loopback && reach == Reach::LocalServices {
        let Ok(mut server) = trust::net::connect(&host, port).await else {
            return Ok(response(StatusCode::BAD_GATEWAY, ""));
        };
        host::task::spawn(async move {
            let mut client = TokioIo::new(hyper::upgrade::on(request).await?);
            anyhow::Ok(tokio::io::copy_bidirectional(&mut client, &mut server).await?)
        });
    } else if port == KUBELET_PORT {
        host::task::spawn(answer_as_kubelet(request, tls));
    } else {
        tracing::warn!(%host, port, "refused a connection from the API server");
        return Ok(response(StatusCode::FORBIDDEN, ""));
    }
    Ok(response(StatusCode::OK, ""))
}

async fn answer_as_kubelet(request: Request<Incoming>, tls: TlsAcceptor) -> anyhow::Result<()> {
    let stream = tls.accept(TokioIo::new(hyper::upgrade::on(request).await?)).await?;
    let refuse = service_fn(|_: Request<Incoming>| {
        std::future::ready(Ok::<_, Infallible>(response(StatusCode::BAD_REQUEST, NO_CONTAINERS)))
    });
    Ok(http1::Builder::new().serve_connection(TokioIo::new(stream), refuse).await?)
}

fn response(status: StatusCode, text: &str) -> Response<String> {
    let mut response = Response::new(text.to_owned());
    *response.status_mut() = status;
    response
}
