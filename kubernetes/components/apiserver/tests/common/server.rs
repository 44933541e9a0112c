//! An API server for a test, with an administrator as its client.

use apiserver::{Config, Handle, PeerCertificates, Service};
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::Value;
use tower::ServiceExt;

use crate::common::Store;

pub struct Server {
    pub handle: Handle,
    pub service: Service,
    pub admin: PeerCertificates,
    _store: Store,
}

type Body = http_body_util::combinators::UnsyncBoxBody<Bytes, Box<dyn std::error::Error + Send + Sync>>;

impl Server {
    pub async fn start(change: impl FnOnce(&mut Config)) -> Server {
        let store = Store::start().await;
        let key = KeyPair::generate().unwrap();
        let mut ca = CertificateParams::default();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = ca.self_signed(&key).unwrap();
        let issuer = Issuer::new(ca, key);
        let mut admin = CertificateParams::default();
        admin.distinguished_name.push(DnType::CommonName, "admin");
        admin.distinguished_name.push(DnType::OrganizationName, "system:masters");
        let admin = admin.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
        let mut config =
            Config { store: vec![store.url()], client_ca: Some(certificate.pem().into_bytes()), ..Config::default() };
        // No controller creates the default service accounts in these tests.
        config.plugins = vec![("ServiceAccount".to_owned(), false)];
        change(&mut config);
        let handle = apiserver::start(config, None).await.unwrap();
        let admin = PeerCertificates([admin.der().clone()].into());
        Server { service: handle.service(), handle, admin, _store: store }
    }

    pub async fn send(&self, mut request: Request<Body>) -> Response<Body> {
        request.extensions_mut().insert(self.admin.clone());
        self.service.clone().oneshot(request).await.unwrap()
    }

    /// Returns the status code and the response body. A body that is not JSON is returned as a string.
    pub async fn ask(&self, method: Method, path: &str, kind: &str, body: &str) -> (u16, Value) {
        let body = Full::new(Bytes::from(body.to_owned())).map_err(|never| match never {}).boxed_unsync();
        let mut request = Request::builder().method(method).uri(path);
        if !kind.is_empty() {
            request = request.header("content-type", kind);
        }
        let response = self.send(request.body(body).unwrap()).await;
        let code = response.status().as_u16();
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        let text = || Value::from(String::from_utf8_lossy(&bytes).trim_end());
        (code, serde_json::from_slice(&bytes).unwrap_or_else(|_| text()))
    }
}
