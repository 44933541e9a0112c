//! Further API servers behind this one: `APIService` objects say which groups they serve.
//!
//! A request for such a group is sent on, with headers that say who asks and a certificate that the other server believes.
//! What this server has itself is registered too, so that clients see one list.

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
const MANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";
/// How often other servers are asked whether they are there, and how long they may take.
const CHECK: Duration = Duration::from_secs(30);
const ANSWER: Duration = Duration::from_secs(5);
/// While one is not there: its pods mostly start together with its `APIService`.
const CHECK_AGAIN: Duration = Duration::from_secs(2);
/// The largest of their documents that is read, in bytes.
const DOCUMENT_MAX: usize = 64 << 20;

/// A server that has a version of a group.
pub struct Remote {
    pub group: String,
    pub version: String,
    object: Arc<Object>,
    tls: Result<Arc<ClientConfig>, String>,
    /// What it says it has: an `APIResourceList`. `None` while it is not available.
    pub resources: Option<Value>,
    /// Of its document in OpenAPI v3, if it has one.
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

    /// Of its group and of its version.
    fn priorities(&self) -> (i64, i64) {
        let of = |field: &str| self.object["spec"][field].as_i64().unwrap_or(0);
        (of("groupPriorityMinimum"), of("versionPriority"))
    }

    /// A connection to one of the endpoints of the service that it stands behind.
    async fn reach(&self, inside: &Inside) -> Result<(Connection, String), (&'static str, String)> {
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

    /// Its document in OpenAPI v2, if it has one.
    pub async fn openapi_v2(&self, inside: &Inside) -> Option<Value> {
        self.resources.as_ref()?;
        self.read(inside, "/openapi/v2").await.ok()
    }

    /// One of its documents, or why it is not available.
    async fn read(&self, inside: &Inside, path: &str) -> Result<Value, (&'static str, String)> {
        let (connection, host) = self.reach(inside).await?;
        let failed = |why: &dyn std::fmt::Display| {
            ("FailedDiscoveryCheck", format!("failing or missing response from https://{host}{path}: {why}"))
        };
        let mut request = Request::get(path)
            .header(header::HOST, &host)
            .header(header::ACCEPT, "application/json")
            .body(body::full(""))
            .map_err(|error| failed(&error))?;
        let groups = vec!["system:masters".to_owned()];
        identify(&mut request, &User { name: "system:kube-aggregator".to_owned(), groups, ..User::default() });
        let asking = async {
            let response = forward(request, connection, None).await.map_err(|error| failed(&error))?;
            if !response.status().is_success() {
                return Err(failed(&format!("bad status from https://{host}{path}: {}", response.status().as_u16())));
            }
            let bytes: BoxFuture<'_, _> = Box::pin(Limited::new(response.into_body(), DOCUMENT_MAX).collect());
            let bytes = bytes.await.map_err(|error| failed(&error))?.to_bytes();
            serde_json::from_slice(&bytes).map_err(|error| failed(&error))
        };
        tokio::time::timeout(ANSWER, asking).await.unwrap_or_else(|late| Err(failed(&late)))
    }
}

/// Says for whom a request is.
fn identify(request: &mut Request<Body>, user: &User) {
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

/// Sends a request on, if another server has what it asks for.
pub async fn serve(inside: &Inside, asked: &Asked, remote: &Remote, body: Body) -> Response<Body> {
    if remote.resources.is_none() {
        return unavailable();
    }
    let (connection, host) = match remote.reach(inside).await {
        Ok(reached) => reached,
        Err((_, why)) => {
            warn!(why, group = remote.group, "an aggregated API server is not reached");
            return unavailable();
        }
    };
    let path = asked.parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let Ok(mut request) = without_identity(asked, path, &host, body) else { return unavailable() };
    identify(&mut request, &asked.user);
    let text = "text/plain; charset=utf-8";
    let is_redirect =
        |answer: &Response<Body>| answer.status().is_redirection() && answer.headers().contains_key(header::LOCATION);
    match forward(request, connection, None).await {
        // Clients would follow it with their credentials. (CVE-2022-3172)
        Ok(answer) if is_redirect(&answer) && !inside.0.config.passes_redirects => {
            body::response(502, text, "the backend attempted to redirect this request, which is not permitted\n")
        }
        Ok(answer) => answer,
        Err(error) => body::response(503, text, format!("error trying to reach service: {error}\n")),
    }
}

/// Registers what this server has, and follows which others there are. Returns when those are known: their groups are
/// unavailable until their first check has passed.
pub async fn start(registry: &Arc<Registry>, tasks: &TaskTracker) {
    let (sender, known) = oneshot::channel();
    tasks.spawn(register(Inside(registry.clone())));
    tasks.spawn(follow(Inside(registry.clone()), sender));
    // An error means that the server stops already.
    let _ = known.await;
}

/// Keeps an object for each group and version of this server.
async fn register(inside: Inside) {
    let mut changed = inside.0.catalog_changed();
    // Another server's registration may have had the name of one of ours.
    let mut deleted =
        inside.watch(GROUP, PLURAL).filter(|change| ready(matches!(change, Change::Deleted(_) | Change::Synced)));
    loop {
        changed.mark_unchanged();
        if let Err(status) = register_all(&inside).await {
            warn!(%status, "the local groups are not registered yet");
            // The store tells nobody when it can write again.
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
    let there = inside.list(GROUP, PLURAL, "").await?;
    let mut local: BTreeMap<String, Object> = BTreeMap::new();
    for (group, versions) in inside.0.catalog().groups() {
        for version in versions.iter().filter(|_| group != GROUP) {
            let built_in = priorities::of(&group, version);
            let (of_group, of_version) = built_in.unwrap_or(priorities::CUSTOM);
            let managed = if built_in.is_some() { "onstart" } else { "true" };
            let name = format!("{version}.{group}");
            let mut object = json!({
                "kind": "APIService", "apiVersion": "apiregistration.k8s.io/v1",
                "metadata": {"name": name, "labels": {MANAGED: managed}},
                "spec": {"version": version, "groupPriorityMinimum": of_group, "versionPriority": of_version},
            });
            if !group.is_empty() {
                object["spec"]["group"] = group.as_ref().into();
            }
            local.insert(name, object);
        }
    }
    for object in &there {
        if local.remove(object.name()).is_none() && object.label(MANAGED) == Some("true") {
            let catalog = inside.0.catalog();
            if let Some(resource) = catalog.preferred(GROUP, PLURAL) {
                inside.delete(resource, "", object.name()).await?;
            }
        }
    }
    for (_, object) in local {
        let mut made = match inside.create(GROUP, PLURAL, object).await {
            Err(status) if status.is_already_exists() => continue,
            made => Object::clone(&*made?),
        };
        let message = "Local APIServices are always available";
        set_condition(&mut made["status"], "Available", "True", "Local", message);
        inside.update(GROUP, PLURAL, "status", made).await?;
    }
    Ok(())
}

async fn follow(inside: Inside, first_state: oneshot::Sender<()>) {
    let (mut first_state, mut is_synced) = (Some(first_state), false);
    let mut known: BTreeMap<String, Arc<Object>> = BTreeMap::new();
    let mut changes = inside.watch(GROUP, PLURAL);
    let mut checks = tokio::time::interval(CHECK);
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
        // A part of the state would make the other groups answer 404.
        if has_changed && is_synced {
            if let Some(first_state) = first_state.take() {
                // The first check can take seconds. Until then these groups are unavailable, not missing.
                let unchecked = known.values().map(|object| Arc::new(Remote::new(&inside.0, object.clone())));
                inside.0.serve_remote(unchecked.collect());
                let _ = first_state.send(());
            }
            check_all(&inside, &known).await;
            if inside.0.remotes().iter().any(|remote| remote.resources.is_none()) {
                checks.reset_after(CHECK_AGAIN);
            }
        }
    }
}

async fn check_all(inside: &Inside, known: &BTreeMap<String, Arc<Object>>) {
    let checks = known.values().map(|object| async {
        let mut remote = Remote::new(&inside.0, object.clone());
        let place = format!("apis/{}/{}", remote.group, remote.version);
        let found = remote.read(inside, &format!("/{place}")).await;
        if found.is_ok() {
            // Not every server has such documents.
            let documents = remote.read(inside, "/openapi/v3").await.unwrap_or_default();
            let url = documents["paths"][&place]["serverRelativeURL"].as_str();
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
            warn!(%status, server = object.name(), "its availability is not written");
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
