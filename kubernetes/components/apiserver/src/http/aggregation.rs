//! The aggregation layer's proxy. It forwards requests to extension API servers with the user in `X-Remote-*` headers
//! and the proxy client certificate.

use http::{Response, header};
use streams::forward;
use tracing::warn;

use crate::{
    http::{
        RequestContext,
        body::{self, Body},
        proxy_request,
    },
    outbound::extension_server::{ExtensionServer, set_identity_headers},
    registry::loopback::LoopbackClient,
};

pub fn unavailable() -> Response<Body> {
    body::response(503, "text/plain; charset=utf-8", "service unavailable\n")
}

/// Proxies a request to an extension API server.
pub async fn serve(
    loopback: &LoopbackClient,
    context: &RequestContext,
    remote: &ExtensionServer,
    body: Body,
) -> Response<Body> {
    if remote.resources.is_none() {
        return unavailable();
    }
    let (connection, host) = match remote.dial(loopback).await {
        Ok(dialed) => dialed,
        Err((_, why)) => {
            warn!(why, group = remote.group, "failed to connect to an aggregated API server");
            return unavailable();
        }
    };
    let path = context.parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let Ok(mut request) = proxy_request(context, path, &host, body) else { return unavailable() };
    set_identity_headers(&mut request, &context.user);
    let text = "text/plain; charset=utf-8";
    let is_redirect = |response: &Response<Body>| {
        response.status().is_redirection() && response.headers().contains_key(header::LOCATION)
    };
    match forward(request, connection, None).await {
        // Clients would follow the redirect with their credentials (CVE-2022-3172).
        Ok(response) if is_redirect(&response) && !loopback.0.config.passes_redirects => {
            body::response(502, text, "the backend attempted to redirect this request, which is not permitted\n")
        }
        Ok(response) => response,
        Err(error) => body::response(503, text, format!("error trying to reach service: {error}\n")),
    }
}
