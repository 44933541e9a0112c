//! Non-resource paths: discovery, OpenAPI, health, metrics and version.

use std::sync::Arc;

use http::Response;
use schema::version::{MAJOR, MINOR};
use serde_json::json;

use super::{
    RequestContext,
    body::{self, Body},
    discovery,
    document::document,
    health,
    negotiate::Negotiated,
    openapi,
};
use crate::{
    api::{Status, VERSION},
    http::{api_groups, state::Server},
};

const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub async fn serve(server: &Arc<Server>, context: &RequestContext, _body: Body) -> Result<Response<Body>, Status> {
    let path = context.target.info.path.as_str();
    let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
    match parts.as_slice() {
        ["healthz" | "livez" | "readyz", ..] => Ok(health::serve(server, context, &parts).await),
        [""] => {
            let pretty = Negotiated { pretty: true, ..Negotiated::json() };
            Ok(body::response(200, "application/json", document(&pretty, &json!({"paths": paths(server)}))?))
        }
        ["metrics"] => Ok(metrics(server).await),
        ["metrics", "slis"] => Ok(body::response(200, METRICS_CONTENT_TYPE, server.metrics.health.text())),
        ["metrics", name] => Ok(match server.metrics.pages.render(name).await {
            Some(Ok(text)) => body::response(200, METRICS_CONTENT_TYPE, text),
            Some(Err(error)) => body::response(503, "text/plain; charset=utf-8", error.to_string()),
            None => page_not_found(),
        }),
        ["version"] if !context.parts.method.is_safe() => Err(super::route::method_not_allowed()),
        ["version"] => {
            let pretty = Negotiated { pretty: true, ..Negotiated::json() };
            Ok(body::response(200, "application/json", document(&pretty, &version())?))
        }
        ["api" | "apis", ..] => discovery::serve(server, context, &parts),
        ["openapi", rest @ ..] => openapi::serve(server, context, rest).await,
        _ => match server.authenticator.document(path) {
            Some(found) => {
                let mut response = body::response(200, found.media_type, found.text);
                let cached = format!("public, max-age={}", found.kept_for.as_secs());
                let cached = http::HeaderValue::from_str(&cached).expect("a number is plain text");
                response.headers_mut().insert(http::header::CACHE_CONTROL, cached);
                Ok(response)
            }
            None => Ok(page_not_found()),
        },
    }
}

/// The paths listed at `/`.
fn paths(server: &Server) -> Vec<String> {
    let fixed = [
        "/apis",
        "/healthz",
        "/livez",
        "/metrics",
        "/metrics/slis",
        "/openapi/v2",
        "/openapi/v3",
        "/readyz",
        "/version",
    ];
    let mut paths = Vec::from(fixed.map(str::to_owned));
    for group in api_groups::groups(&server.registry.catalog(), &server.registry.extension_servers()) {
        let path = if group.name.is_empty() { "/api".to_owned() } else { format!("/apis/{}", group.name) };
        paths.extend(group.versions.iter().map(|version| format!("{path}/{}", version.name)));
        paths.push(path);
    }
    paths.sort();
    paths
}

/// Serves `/metrics`. Object counts and the store's size are queried on each scrape.
async fn metrics(server: &Server) -> Response<Body> {
    let registry = &server.registry;
    let catalog = registry.catalog();
    let mut seen = std::collections::HashSet::new();
    let stored = catalog.resources().iter().filter(|resource| resource.stored.is_some());
    let each: Vec<_> = stored.filter(|resource| seen.insert(resource.prefix(""))).cloned().collect();
    let counts = each.iter().map(|resource| async {
        if let Ok(objects) = registry.storage_for(resource).count(&resource.prefix("")).await {
            server.metrics.count(&resource.group, &resource.plural, objects);
        }
    });
    let size = async {
        let requests = registry.config.store.iter().map(|url| Box::pin(registry.storage.client().status(url)));
        if let Ok((status, _)) = futures::future::select_ok(requests).await {
            server.metrics.store_size(status.db_size);
        }
    };
    tokio::join!(futures::future::join_all(counts), size);
    body::response(200, METRICS_CONTENT_TYPE, server.metrics.text())
}

/// The 404 response of Go's HTTP mux.
pub fn page_not_found() -> Response<Body> {
    body::response(404, "text/plain; charset=utf-8", "404 page not found\n")
}

fn version() -> serde_json::Value {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let previous_minor = MINOR.parse::<u32>().map(|minor| (minor - 1).to_string()).unwrap_or_default();
    json!({
        "major": MAJOR, "minor": MINOR, "emulationMajor": MAJOR, "emulationMinor": MINOR,
        "minCompatibilityMajor": MAJOR, "minCompatibilityMinor": previous_minor,
        "gitVersion": VERSION, "gitCommit": "", "gitTreeState": "clean", "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "", "compiler": "rustc", "platform": format!("{}/{architecture}", std::env::consts::OS),
    })
}
