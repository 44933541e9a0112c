//! The address and credentials of a webhook.

use api_client::Token;
use base64::{Engine, prelude::BASE64_STANDARD};
use http::HeaderMap;
use schema::ObjectExt;
use serde_json::Value;

use crate::transport::{Identity, Network};

/// A webhook's URL and the credentials of both sides.
#[derive(Clone, Default)]
pub struct Peer {
    /// `https://10.0.0.1:8443/authorize`
    pub url: String,
    /// A PEM bundle of CA certificates. `None` uses the system roots.
    pub ca: Option<Vec<u8>>,
    /// Skips verification of the server certificate, unless `ca` is set.
    pub trusts_anyone: bool,
    pub identity: Option<Identity>,
    pub token: Option<Token>,
    /// Basic authentication and impersonation.
    pub headers: HeaderMap,
    /// The name that the server certificate must have, instead of the URL's host.
    pub server_name: Option<String>,
    /// The proxy for all requests, instead of those of the environment and the egress selector.
    pub proxy_url: Option<String>,
    /// Whether it is an admission or conversion webhook, whose `clientConfig` is in an API object.
    pub is_from_api_object: bool,
    /// The egress network. It is ignored if the URL names a Service.
    pub network: Network,
}

impl Peer {
    /// Reads a webhook's `clientConfig`, which has a URL or a Service reference.
    pub(crate) fn of_webhook(client: &Value) -> Peer {
        let url = match client.get("service").filter(|service| service.is_object()) {
            None => client.text("/url").to_owned(),
            Some(service) => {
                let name = service.text("/name");
                let namespace = service.text("/namespace");
                let path = service.text("/path");
                let port = service.int("/port").unwrap_or(443);
                let path = path.trim_start_matches('/');
                format!("https://{name}.{namespace}.svc:{port}/{path}")
            }
        };
        let authority = BASE64_STANDARD.decode(client.text("/caBundle")).unwrap_or_default();
        Peer { url, ca: (!authority.is_empty()).then_some(authority), is_from_api_object: true, ..Peer::default() }
    }
}
