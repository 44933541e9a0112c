//! The aggregation layer: `APIService` objects delegate group versions to extension API servers.
//!
//! Requests for those are proxied with the user in `X-Remote-*` headers and the proxy client certificate. Local group
//! versions get an APIService too, so that clients see a single list.

pub mod priorities;
pub mod served;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{
    StreamExt,
    future::{BoxFuture, ready},
};
use http::{HeaderName, HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Limited};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::ClientConfig;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use streams::forward;
use tokio::sync::oneshot;
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::{
    Change, Status, User, View,
    connect::{Connection, Trust, connect, trusting},
    custom::set_condition,
    http::{
        Asked,
        body::{self, Body},
        without_identity,
    },
    inside::Inside,
    locate::{Route, locate},
    metrics::alerts,
    registry::Registry,
};

const GROUP: &str = "apiregistration.k8s.io";
const PLURAL: &str = "apiservices";
const AUTOMANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";
/// The interval between availability checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The check interval while an APIService is unavailable: its pods usually start when it is created.
const UNAVAILABLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The size limit for discovery and OpenAPI documents, in bytes.
const DOCUMENT_BYTES_MAX: usize = 64 << 20;

/// An extension API server for one group version.
pub struct Remote {
    pub group: String,
    pub version: String,
    object: Arc<Object>,
    tls: Result<Arc<ClientConfig>, String>,
    /// Its `APIResourceList`; `None` while it is unavailable.
    pub resources: Option<Value>,
    /// The hash of its OpenAPI v3 document, if it has one.
    pub openapi_hash: Option<String>,
}

impl Remote {
    fn new(registry: &Registry, object: Arc<Object>) -> Remote {
        let bundle = object.text("/spec/caBundle");
        let decoded = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, bundle).unwrap_or_default();
        let trust = match decoded.as_slice() {
            _ if object.flag("/spec/insecureSkipTLSVerify") => Trust::Anyone,
            [] => Trust::System,
            pem => Trust::Authorities(pem),
        };
        Remote {
            group: object.text("/spec/group").to_owned(),
            version: object.text("/spec/version").to_owned(),
            tls: trusting(trust, registry.proxy_client.read().as_ref()).map(Arc::new),
            object,
            resources: None,
            openapi_hash: None,
        }
    }

    /// Returns the group priority and the version priority.
    fn priorities(&self) -> (i64, i64) {
        let of = |field: &str| self.object["spec"][field].as_i64().unwrap_or(0);
        (of("groupPriorityMinimum"), of("versionPriority"))
    }

    /// Connects to an endpoint of the APIService's Service.
    async fn dial(&self, inside: &Inside) -> Result<(Connection, String), (&'static str, String)> {
        let service = &self.object["spec"]["service"];
        let (namespace, name) = (service.text("/namespace"), service.text("/name"));
        let port = service.int("/port").and_then(|port| port.try_into().ok()).unwrap_or(443);
        let (address, port) = locate(inside, namespace, name, port, Route::Endpoint).await?;
        let failed = |why: String| ("FailedDiscoveryCheck", why);
        let tls = self.tls.as_ref().map_err(|why| failed(why.clone()))?;
        let host = format!("{name}.{namespace}.svc");
        let connection = connect(&inside.0.config.egress, (&address, port), Some(tls), &host).await;
        let connection = connection.map_err(|status| failed(status.message))?;
        Ok((connection, host))
    }

    /// Fetches the OpenAPI v2 document, if there is one.
    pub async fn openapi_v2(&self, inside: &Inside) -> Option<Value> {
        self.resources.as_ref()?;
        self.read(inside, "/openapi/v2").await.ok()
    }

    /// Fetches a JSON document. The error is the reason and message for the `Available` condition.
    async fn read(&self, inside: &Inside, path: &str) -> Result<Value, (&'static str, String)> {
        let (connection, host) = self.dial(inside).await?;
        let failed = |why: &dyn std::fmt::Display| {
            ("FailedDiscoveryCheck", format!("failing or missing response from https://{host}{path}: {why}"))
        };
        let mut request = Request::get(path)
            .header(header::HOST, &host)
            .header(header::ACCEPT, "application/json")
            .body(body::full(""))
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
fn set_identity_headers(request: &mut Request<Body>, user: &User) {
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

pub fn unavailable() -> Response<Body> {
    body::response(503, "text/plain; charset=utf-8", "service unavailable\n")
}

/// Proxies a request to an extension API server.
pub async fn serve(inside: &Inside, asked: &Asked, remote: &Remote, body: Body) -> Response<Body> {
    if remote.resources.is_none() {
        return unavailable();
    }
    let (connection, host) = match remote.dial(inside).await {
        Ok(dialed) => dialed,
        Err((_, why)) => {
            warn!(why, group = remote.group, "failed to connect to an aggregated API server");
            return unavailable();
        }
    };
    let path = asked.parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let Ok(mut request) = without_identity(asked, path, &host, body) else { return unavailable() };
    set_identity_headers(&mut request, &asked.user);
    let text = "text/plain; charset=utf-8";
    let is_redirect = |response: &Response<Body>| {
        response.status().is_redirection() && response.headers().contains_key(header::LOCATION)
    };
    match forward(request, connection, None).await {
        // Clients would follow the redirect with their credentials (CVE-2022-3172).
        Ok(response) if is_redirect(&response) && !inside.0.config.passes_redirects => {
            body::response(502, text, "the backend attempted to redirect this request, which is not permitted\n")
        }
        Ok(response) => response,
        Err(error) => body::response(503, text, format!("error trying to reach service: {error}\n")),
    }
}

/// Starts the autoregistration and availability controllers. Returns once all APIServices are listed; their groups are
/// unavailable until their first check passes.
pub async fn start(registry: &Arc<Registry>, tasks: &TaskTracker) {
    let (sender, known) = oneshot::channel();
    tasks.spawn(register(Inside(registry.clone())));
    tasks.spawn(run_availability_controller(Inside(registry.clone()), sender));
    // An error means that the server is already shutting down.
    let _ = known.await;
}

/// The autoregistration controller: keeps an APIService for each local group version.
async fn register(inside: Inside) {
    let mut changed = inside.0.catalog_changed();
    // A deleted APIService may have had the name of a local group version.
    let mut deleted =
        inside.watch(GROUP, PLURAL).filter(|change| ready(matches!(change, Change::Deleted(_) | Change::Synced)));
    loop {
        changed.mark_unchanged();
        if let Err(status) = register_all(&inside).await {
            warn!(%status, "failed to register the local APIServices; retrying");
            // There is no event for the store becoming writable again, so poll.
            tokio::time::sleep(Duration::from_secs(1)).await;
            continue;
        }
        tokio::select! {
            () = inside.0.stopping.cancelled() => return,
            done = changed.changed() => if done.is_err() { return },
            next = deleted.next() => if next.is_none() { return },
        }
    }
}

async fn register_all(inside: &Inside) -> Result<(), Status> {
    let existing = inside.list(GROUP, PLURAL, "").await?;
    let mut local: BTreeMap<String, Object> = BTreeMap::new();
    for (group, versions) in inside.0.catalog().groups() {
        for version in versions.iter().filter(|_| group != GROUP) {
            let built_in = priorities::of(&group, version);
            let (group_priority, version_priority) = built_in.unwrap_or(priorities::CUSTOM);
            let managed = if built_in.is_some() { "onstart" } else { "true" };
            let name = format!("{version}.{group}");
            let mut object = json!({
                "kind": "APIService", "apiVersion": "apiregistration.k8s.io/v1",
                "metadata": {"name": name, "labels": {AUTOMANAGED_LABEL: managed}},
                "spec": {
                    "version": version, "groupPriorityMinimum": group_priority, "versionPriority": version_priority,
                },
            });
            if !group.is_empty() {
                object["spec"]["group"] = group.as_ref().into();
            }
            local.insert(name, object);
        }
    }
    for object in &existing {
        if local.remove(object.name()).is_none() && object.label(AUTOMANAGED_LABEL) == Some("true") {
            let catalog = inside.0.catalog();
            if let Some(resource) = catalog.preferred(GROUP, PLURAL) {
                inside.delete(resource, "", object.name()).await?;
            }
        }
    }
    for (_, object) in local {
        let mut created = match inside.create(GROUP, PLURAL, object).await {
            Err(status) if status.is_already_exists() => continue,
            created => Object::clone(&*created?),
        };
        let message = "Local APIServices are always available";
        set_condition(&mut created["status"], "Available", "True", "Local", message);
        inside.update(GROUP, PLURAL, "status", created).await?;
    }
    Ok(())
}

async fn run_availability_controller(inside: Inside, synced: oneshot::Sender<()>) {
    let (mut synced, mut is_synced) = (Some(synced), false);
    let mut known: BTreeMap<String, Arc<Object>> = BTreeMap::new();
    let mut changes = inside.watch(GROUP, PLURAL);
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    let is_remote = |object: &Object| object["spec"]["service"].is_object();
    loop {
        let has_changed = tokio::select! {
            _ = checks.tick() => !known.is_empty(),
            change = changes.next() => match change {
                None => return,
                Some(Change::Reset) => { known.clear(); is_synced = false; false }
                Some(Change::Synced) => { is_synced = true; true }
                Some(Change::Applied(object)) => {
                    let before = known.get(object.name()).map(|before| before["spec"].clone());
                    let is_new = before.as_ref() != Some(&object["spec"]);
                    if is_remote(&object) {
                        known.insert(object.name().to_owned(), object);
                    } else {
                        known.remove(object.name());
                    }
                    is_new && (before.is_some() || !known.is_empty())
                }
                Some(Change::Deleted(object)) => known.remove(object.name()).is_some(),
            },
        };
        // Publishing a partial list would make the missing groups return 404.
        if has_changed && is_synced {
            if let Some(synced) = synced.take() {
                // The first check can take seconds. Until then these groups are unavailable, not missing.
                let unchecked = known.values().map(|object| Arc::new(Remote::new(&inside.0, object.clone())));
                inside.0.serve_remote(unchecked.collect());
                let _ = synced.send(());
            }
            check_all(&inside, &known).await;
            if inside.0.remotes().iter().any(|remote| remote.resources.is_none()) {
                checks.reset_after(UNAVAILABLE_CHECK_INTERVAL);
            }
        }
    }
}

async fn check_all(inside: &Inside, known: &BTreeMap<String, Arc<Object>>) {
    let checks = known.values().map(|object| async {
        let mut remote = Remote::new(&inside.0, object.clone());
        let group_version_path = format!("apis/{}/{}", remote.group, remote.version);
        let found = remote.read(inside, &format!("/{group_version_path}")).await;
        if found.is_ok() {
            // Not every server publishes OpenAPI v3.
            let documents = remote.read(inside, "/openapi/v3").await.unwrap_or_default();
            let url = documents["paths"][&group_version_path]["serverRelativeURL"].as_str();
            remote.openapi_hash = url.map(|url| url.split_once("?hash=").map_or("", |(_, hash)| hash).to_owned());
        }
        let (value, reason, message) = match &found {
            Ok(_) => ("True", "Passed", "all checks passed"),
            Err((reason, message)) => ("False", *reason, message.as_str()),
        };
        alerts::aggregated(object.name(), found.is_err().then_some(reason));
        let mut changed = Object::clone(object);
        if !changed["status"].is_object() {
            changed["status"] = json!({});
        }
        set_condition(&mut changed["status"], "Available", value, reason, message);
        if changed["status"] != object["status"]
            && let Err(status) = inside.update(GROUP, PLURAL, "status", changed).await
            && !status.is_conflict()
            && !status.is_not_found()
        {
            warn!(%status, server = object.name(), "failed to update the APIService's Available condition");
        }
        remote.resources = found.ok();
        Arc::new(remote)
    });
    let remotes = futures::future::join_all(checks).await;
    for gone in inside.0.remotes().iter().filter(|remote| !known.contains_key(remote.object.name())) {
        alerts::forget_aggregated(gone.object.name());
    }
    inside.0.serve_remote(remotes);
}
