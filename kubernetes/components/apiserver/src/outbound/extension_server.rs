//! Connections to aggregated API servers.

use futures::future::{BoxFuture, select_ok};
use http::{HeaderName, HeaderValue, Request, header};
use http_body_util::{BodyExt, Limited};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::ClientConfig;
use schema::{Object, ObjectExt};
use serde_json::Value;
use std::{sync::Arc, time::Duration};
use streams::{Body, forward};

use crate::{
    api::User,
    config::Route,
    loopback::View,
    outbound::{service_resolver::resolve_service, webhook_client::USER_AGENT},
    transport::{
        Identity,
        dial::{Connection, TlsError, Trust, client_config, connect},
    },
};

const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of requests that must fail before a server is unavailable, as in upstream.
const CHECK_ATTEMPTS: usize = 5;
const CHECK_FAILED: &str = "FailedDiscoveryCheck";

/// The size limit for discovery and OpenAPI documents, in bytes.
const DOCUMENT_BYTES_MAX: usize = 64 << 20;

/// An extension API server for one group version.
pub struct ExtensionServer {
    pub group: String,
    pub version: String,
    pub object: Arc<Object>,
    tls: Result<Arc<ClientConfig>, TlsError>,
    /// Its `APIResourceList`; `None` while it is unavailable.
    pub resources: Option<Value>,
    /// The hash of its OpenAPI v3 document, if it has one.
    pub openapi_hash: Option<String>,
}

impl ExtensionServer {
    pub fn new(proxy_client: Option<&Identity>, object: Arc<Object>) -> ExtensionServer {
        let bundle = object.text("/spec/caBundle");
        let decoded = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, bundle).unwrap_or_default();
        let trust = match decoded.as_slice() {
            _ if object.flag("/spec/insecureSkipTLSVerify") => Trust::Insecure,
            [] => Trust::System,
            pem => Trust::CaBundle(pem),
        };
        ExtensionServer {
            group: object.text("/spec/group").to_owned(),
            version: object.text("/spec/version").to_owned(),
            tls: client_config(trust, proxy_client).map(Arc::new),
            object,
            resources: None,
            openapi_hash: None,
        }
    }

    /// Returns the group priority and the version priority.
    pub(crate) fn priorities(&self) -> (i64, i64) {
        let of = |field: &str| self.object["spec"][field].as_i64().unwrap_or(0);
        (of("groupPriorityMinimum"), of("versionPriority"))
    }

    fn host(&self) -> String {
        format!("{}.{}.svc", self.object.text("/spec/service/name"), self.object.text("/spec/service/namespace"))
    }

    /// Connects to an endpoint of the APIService's Service.
    pub async fn dial(&self, view: &dyn View) -> Result<(Connection, String), (&'static str, String)> {
        let service = &self.object["spec"]["service"];
        let namespace = service.text("/namespace");
        let name = service.text("/name");
        let port = service.int("/port").and_then(|port| port.try_into().ok()).unwrap_or(443);
        let (address, port) = resolve_service(view, namespace, name, port, Route::Endpoint).await?;
        let failed = |why: String| (CHECK_FAILED, why);
        let tls = self.tls.as_ref().map_err(|why| failed(why.to_string()))?;
        let host = self.host();
        let connection = connect(&view.egress(), (&address, port), Some(tls), &host).await;
        let connection = connection.map_err(|status| failed(status.message))?;
        Ok((connection, host))
    }

    /// Fetches the OpenAPI v2 document, if there is one.
    pub(crate) async fn openapi_v2(&self, view: &dyn View) -> Option<Value> {
        self.resources.as_ref()?;
        self.read(view, "/openapi/v2").await.ok()
    }

    /// Like [`read`](Self::read), but a failure is confirmed by further requests, which may reach other replicas.
    pub async fn check(&self, view: &dyn View, path: &str) -> Result<Value, (&'static str, String)> {
        match self.read(view, path).await {
            Err((CHECK_FAILED, _)) => {}
            found => return found,
        }
        let attempts: Vec<_> = (1..CHECK_ATTEMPTS).map(|_| Box::pin(self.read(view, path))).collect();
        Ok(select_ok(attempts).await?.0)
    }

    /// Fetches a JSON document. The error is the reason and message for the `Available` condition.
    pub async fn read(&self, view: &dyn View, path: &str) -> Result<Value, (&'static str, String)> {
        let host = self.host();
        let failed = |why: &dyn std::fmt::Display| {
            (CHECK_FAILED, format!("failing or missing response from https://{host}{path}: {why}"))
        };
        let mut request = Request::get(path)
            .header(header::HOST, &host)
            .header(header::USER_AGENT, &*USER_AGENT)
            .header(header::ACCEPT, "application/json")
            .body(Body::default())
            .map_err(|error| failed(&error))?;
        let groups = vec!["system:masters".to_owned()];
        set_identity_headers(
            &mut request,
            &User { name: "system:kube-aggregator".to_owned(), groups, ..User::default() },
        );
        let fetching = async {
            let (connection, _) = self.dial(view).await?;
            let response = forward(request, connection, None).await.map_err(|error| failed(&error))?;
            if !response.status().is_success() {
                return Err(failed(&format!("bad status from https://{host}{path}: {}", response.status().as_u16())));
            }
            let bytes: BoxFuture<'_, _> = Box::pin(Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect());
            let bytes = bytes.await.map_err(|error| failed(&error))?.to_bytes();
            serde_json::from_slice(&bytes).map_err(|error| failed(&error))
        };
        tokio::time::timeout(CHECK_TIMEOUT, fetching).await.unwrap_or_else(|elapsed| Err(failed(&elapsed)))
    }
}

/// Adds the `X-Remote-*` headers for `user`.
pub fn set_identity_headers(request: &mut Request<Body>, user: &User) {
    let headers = request.headers_mut();
    let mut add = |name: &str, value: &str| {
        if let (Ok(name), Ok(value)) = (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_str(value)) {
            headers.append(name, value);
        }
    };
    add("x-remote-user", &user.name);
    if !user.uid.is_empty() {
        add("x-remote-uid", &user.uid);
    }
    user.groups.iter().for_each(|group| add("x-remote-group", group));
    for (key, values) in &user.extra {
        let name = format!("x-remote-extra-{}", utf8_percent_encode(key, NON_ALPHANUMERIC));
        values.iter().for_each(|value| add(&name, value));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::{net::TcpListener, time::timeout};

    use super::*;
    use crate::testing::FakeView;

    #[tokio::test(start_paused = true)]
    async fn the_timeout_of_a_read_includes_connecting() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let view = FakeView::new();
        let spec = json!({"type": "ExternalName", "externalName": "127.0.0.1"});
        view.put("services", json!({"metadata": {"namespace": "a", "name": "s"}, "spec": spec}));
        let service = json!({"namespace": "a", "name": "s", "port": silent.local_addr().unwrap().port()});
        let object = json!({"spec": {"service": service, "insecureSkipTLSVerify": true}});
        let remote = ExtensionServer::new(None, Arc::new(object));
        let read = timeout(2 * CHECK_TIMEOUT, remote.read(&*view, "/apis")).await.unwrap();
        assert_eq!(read.unwrap_err().0, "FailedDiscoveryCheck");
    }
}
