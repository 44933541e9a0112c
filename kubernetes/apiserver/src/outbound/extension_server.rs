//! Connections to aggregated API servers.

use futures::future::BoxFuture;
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
    outbound::service_resolver::resolve_service,
    transport::{
        Identity,
        dial::{Connection, TlsError, Trust, client_config, connect},
    },
};

const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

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
    pub fn priorities(&self) -> (i64, i64) {
        let of = |field: &str| self.object["spec"][field].as_i64().unwrap_or(0);
        (of("groupPriorityMinimum"), of("versionPriority"))
    }

    /// Connects to an endpoint of the APIService's Service.
    pub async fn dial(&self, view: &dyn View) -> Result<(Connection, String), (&'static str, String)> {
        let service = &self.object["spec"]["service"];
        let (namespace, name) = (service.text("/namespace"), service.text("/name"));
        let port = service.int("/port").and_then(|port| port.try_into().ok()).unwrap_or(443);
        let (address, port) = resolve_service(view, namespace, name, port, Route::Endpoint).await?;
        let failed = |why: String| ("FailedDiscoveryCheck", why);
        let tls = self.tls.as_ref().map_err(|why| failed(why.to_string()))?;
        let host = format!("{name}.{namespace}.svc");
        let connection = connect(&view.egress(), (&address, port), Some(tls), &host).await;
        let connection = connection.map_err(|status| failed(status.message))?;
        Ok((connection, host))
    }

    /// Fetches the OpenAPI v2 document, if there is one.
    pub async fn openapi_v2(&self, view: &dyn View) -> Option<Value> {
        self.resources.as_ref()?;
        self.read(view, "/openapi/v2").await.ok()
    }

    /// Fetches a JSON document. The error is the reason and message for the `Available` condition.
    pub async fn read(&self, view: &dyn View, path: &str) -> Result<Value, (&'static str, String)> {
        let (connection, host) = self.dial(view).await?;
        let failed = |why: &dyn std::fmt::Display| {
            ("FailedDiscoveryCheck", format!("failing or missing response from https://{host}{path}: {why}"))
        };
        let mut request = Request::get(path)
            .header(header::HOST, &host)
            .header(header::ACCEPT, "application/json")
            .body(Body::default())
            .map_err(|error| failed(&error))?;
        let groups = vec!["system:masters".to_owned()];
        set_identity_headers(
            &mut request,
            &User { name: "system:kube-aggregator".to_owned(), groups, ..User::default() },
        );
        let fetching = async {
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
