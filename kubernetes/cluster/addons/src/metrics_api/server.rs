//! The HTTPS server, a virtual host on the API's port. It requires a front proxy client certificate, which only API
//! servers have.

use std::sync::Arc;

use anyhow::Context as _;
use api_client::{Body, Client, Service, body};
use apiserver::VirtualHost;
use http::{Request, Response, Uri, header};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::NoServerSessionStorage,
};
use serde_json::{Value, json};

use super::{
    Options, host_name,
    resources::{self, Query},
};

pub fn virtual_host(options: &Options, client: Client) -> anyhow::Result<VirtualHost> {
    let service = tower::service_fn(move |request: Request<Body>| {
        let client = client.clone();
        let uri = request.uri().clone();
        async move { Ok(respond(&client, &uri).await) }
    });
    Ok(VirtualHost { name: host_name(), tls: Arc::new(tls(options)?), service: Service::new(service) })
}

fn tls(options: &Options) -> anyhow::Result<ServerConfig> {
    let authorities = CertificateDer::pem_slice_iter(options.front_proxy.as_bytes()).collect::<Result<Vec<_>, _>>()?;
    let chain = CertificateDer::pem_slice_iter(&options.identity.certificates).collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(&options.identity.key)?;
    let mut config = ServerConfig::builder_with_provider(Arc::new(trust::provider()))
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::new(trust::ClientVerifier::new(authorities)?))
        .with_cert_resolver(trust::identity(chain, key).context("certificate of metrics.k8s.io")?);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A resumed session would skip the verification of the client's chain, which may have expired since.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

async fn respond(client: &Client, uri: &Uri) -> Response<Body> {
    let mut query = Query::default();
    for (key, value) in form_urlencoded::parse(uri.query().unwrap_or("").as_bytes()) {
        match key.as_ref() {
            "labelSelector" => query.labels = value.into_owned(),
            "fieldSelector" => query.fields = value.into_owned(),
            _ => {}
        }
    }
    match resources::get(client, uri.path(), query).await {
        Ok(Some(found)) => json(200, &found),
        Ok(None) => not_found(),
        Err(error) => json(error.code().unwrap_or(500), &status(error.code().unwrap_or(500), &error.to_string())),
    }
}

fn not_found() -> Response<Body> {
    json(404, &status(404, "the server could not find the requested resource"))
}

fn status(code: u16, message: &str) -> Value {
    let reason = if code == 404 { "NotFound" } else { "InternalError" };
    json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "reason": reason, "code": code,
    })
}

fn json(code: u16, document: &Value) -> Response<Body> {
    let mut response = Response::new(body(document.to_string()));
    *response.status_mut() = http::StatusCode::from_u16(code).unwrap_or(http::StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    response
}
