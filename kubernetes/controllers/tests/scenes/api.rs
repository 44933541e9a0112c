//! An in-memory API server with revisions, watches, finalizers and owners. It neither validates nor defaults objects.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api_client::{Body, BoxError, Client, Resource, Service, body};
use bytes::Bytes;
use futures::StreamExt;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::{patch::merge, permissions::allows, stage::now};

/// `apps/v1/replicasets`, namespace, name.
type ObjectKey = (String, String, String);

#[derive(Default)]
struct State {
    revision: u64,
    names: u64,
    objects: BTreeMap<ObjectKey, Object>,
    /// Revision, resource, event.
    log: Vec<(u64, String, Value)>,
    /// The requests that accounts made without permission.
    denied: BTreeSet<String>,
    /// Each pod's usage, by resource. Without it there is no metrics API.
    load: Option<Value>,
    /// The rest of each paged list, by its continue token.
    pages: Vec<Value>,
    /// Resources whose watches are held back.
    lagging: BTreeSet<String>,
    /// Whether dependents are left to the real garbage collector.
    has_collector: bool,
}

/// Sees the method, path with query, and body of each request, and may respond with a code and a document.
type Interceptor = Arc<dyn Fn(&Method, &str, &Value) -> Option<(u16, Value)> + Send + Sync>;

/// A list with a limit has pages of at most this size, so that few objects are enough to need `continue`.
const PAGE: usize = 3;

#[derive(Clone, Default)]
pub struct Api {
    state: Arc<Mutex<State>>,
    changed: Arc<watch::Sender<u64>>,
    interceptor: Arc<Mutex<Option<Interceptor>>>,
}

/// A parsed request path.
struct Target {
    resource: String,
    namespace: String,
    name: String,
    subresource: String,
    query: String,
}

impl Target {
    fn of(request: &Request<Body>) -> Self {
        let mut parts = request.uri().path().trim_start_matches('/').split('/').map(str::to_owned);
        let mut next = || parts.next().unwrap_or_default();
        let group = if next() == "api" { "core".to_owned() } else { next() };
        let version = next();
        let mut plural = next();
        let (mut namespace, mut name, mut subresource) = (String::new(), next(), next());
        if plural == "namespaces" && !subresource.is_empty() && subresource != "finalize" && subresource != "status" {
            (namespace, plural, name, subresource) = (name, subresource, next(), next());
        }
        let query = request.uri().query().unwrap_or("").to_owned();
        Self { resource: format!("{group}/{version}/{plural}"), namespace, name, subresource, query }
    }

    /// The error message, if the account lacks the permission for this request.
    fn denied(&self, account: &str, method: &Method) -> Option<String> {
        let mut parts = self.resource.split('/');
        let (group, plural) = (parts.next()?, parts.nth(1).filter(|plural| !plural.is_empty())?);
        let verb = match *method {
            Method::GET if self.query.contains("watch=true") => "watch",
            Method::GET if self.name.is_empty() => "list",
            Method::GET => "get",
            Method::POST => "create",
            Method::PUT => "update",
            Method::PATCH => "patch",
            _ if self.name.is_empty() => "deletecollection",
            _ => "delete",
        };
        let slash = if self.subresource.is_empty() { "" } else { "/" };
        let resource = format!("{plural}{slash}{}", self.subresource);
        (!allows(account, verb, group, &resource)).then(|| format!("{account} cannot {verb} {resource} of {group}"))
    }

    fn object_key(&self) -> ObjectKey {
        (self.resource.clone(), self.namespace.clone(), self.name.clone())
    }
}

type ApiResult = Result<Value, (StatusCode, &'static str, String)>;

fn not_found(object_key: &ObjectKey) -> (StatusCode, &'static str, String) {
    let plural = object_key.0.rsplit('/').next().unwrap_or_default();
    (StatusCode::NOT_FOUND, "NotFound", format!("{plural} \"{}\" not found", object_key.2))
}

pub fn status(code: u16, reason: &str, message: &str) -> (u16, Value) {
    (code, json!({"kind": "Status", "code": code, "reason": reason, "message": message}))
}

fn conflict() -> (StatusCode, &'static str, String) {
    (StatusCode::CONFLICT, "Conflict", "the object has been modified".into())
}

impl Api {
    /// A client whose process crashes right after `writes_max` writes: no request gets a response after that. `writes`
    /// records the method, resource and subresource of each write. An account has the permissions of its role.
    pub fn client(&self, account: Option<&str>, writes: &Arc<Mutex<Vec<String>>>, writes_max: usize) -> Client {
        let (api, writes, account) = (self.clone(), writes.clone(), account.map(str::to_owned));
        let service = tower::service_fn(move |request: Request<Body>| {
            let (api, writes, account) = (api.clone(), writes.clone(), account.clone());
            async move {
                if writes.lock().len() >= writes_max {
                    return Err(BoxError::from("crashed"));
                }
                let request = match api.intercepted(request).await {
                    Ok(request) => request,
                    Err(response) => return Ok(response),
                };
                let target = Target::of(&request);
                if let Some(denied) = account.and_then(|account| target.denied(&account, request.method())) {
                    let status = json!({"kind": "Status", "code": 403, "reason": "Forbidden", "message": denied});
                    api.state.lock().denied.insert(denied);
                    let response = Response::builder().status(StatusCode::FORBIDDEN).body(body(status.to_string()));
                    return Ok(response.expect("valid"));
                }
                let is_event = target.resource == "core/v1/events";
                // Runs with a crash do not check events.
                if is_event && writes_max < usize::MAX {
                    return Ok(Response::new(body("{}")));
                }
                let method = request.method().clone();
                let response = api.respond(request).await;
                if method != Method::GET && !is_event && response.status().is_success() {
                    let mut writes = writes.lock();
                    writes.push(format!("{method} {}/{}", target.resource, target.subresource));
                    if writes.len() >= writes_max {
                        return Err(BoxError::from("crashed"));
                    }
                }
                Ok::<_, BoxError>(response)
            }
        });
        Client::over(Service::new(service))
    }

    /// Replaces the interceptor.
    pub fn intercept(&self, respond: impl Fn(&Method, &str, &Value) -> Option<(u16, Value)> + Send + Sync + 'static) {
        *self.interceptor.lock() = Some(Arc::new(respond));
    }

    /// Responds with 403 to the writes that `is_refused` picks by method, path and body, as a quota or a policy would.
    pub fn refuse(&self, is_refused: impl Fn(&Method, &str, &Value) -> bool + Send + Sync + 'static) {
        self.intercept(move |method, path, sent| {
            (method != Method::GET && is_refused(method, path, sent)).then(|| status(403, "Forbidden", "refused"))
        });
    }

    async fn intercepted(&self, request: Request<Body>) -> Result<Request<Body>, Response<Body>> {
        let Some(interceptor) = self.interceptor.lock().clone() else { return Ok(request) };
        let (parts, sent) = request.into_parts();
        let sent = sent.collect().await.expect("a body").to_bytes();
        match interceptor(&parts.method, &parts.uri.to_string(), &serde_json::from_slice(&sent).unwrap_or_default()) {
            Some((code, response)) => {
                Err(Response::builder().status(code).body(body(response.to_string())).expect("valid"))
            }
            None => Ok(Request::from_parts(parts, body(sent))),
        }
    }

    /// Holds back the watch events of a resource, or lets them through again.
    pub fn set_lagging(&self, resource: &Resource, lags: bool) {
        let lagging = &mut self.state.lock().lagging;
        if lags {
            lagging.insert(key(resource));
        } else {
            lagging.remove(&key(resource));
        }
    }

    /// From now on a delete only sets the finalizer of its propagation policy, as a real API server does.
    pub fn leave_dependents_to_the_collector(&self) {
        self.state.lock().has_collector = true;
    }

    pub fn denied(&self) -> BTreeSet<String> {
        self.state.lock().denied.clone()
    }

    pub fn get(&self, resource: &Resource, name: &str) -> Option<Object> {
        let namespace = if resource.namespaced { "default" } else { "" };
        self.state.lock().objects.get(&(key(resource), namespace.to_owned(), name.to_owned())).cloned()
    }

    pub fn list(&self, resource: &Resource) -> Vec<Object> {
        let resource = key(resource);
        let state = self.state.lock();
        state.objects.iter().filter(|((of, ..), _)| *of == resource).map(|(_, object)| object.clone()).collect()
    }

    /// Calls `change` on the object, as a user or kubelet would write it.
    pub fn change(&self, resource: &Resource, name: &str, change: impl FnOnce(&mut Object)) {
        let resource = key(resource);
        let mut state = self.state.lock();
        let found = state.objects.iter().find(|((of, _, named), _)| *of == resource && named == name);
        let (object_key, mut object) =
            found.map(|(object_key, object)| (object_key.clone(), object.clone())).expect("an object to change");
        change(&mut object);
        state.put(object_key, object);
        self.changed.send_replace(state.revision);
    }

    /// Sets the usage that the metrics API reports for each running pod.
    pub fn set_load(&self, resource: &str, usage: Option<&str>) {
        self.state.lock().load = usage.map(|usage| json!({resource: usage}));
    }

    pub fn create(&self, resource: &Resource, object: Value) {
        let namespace = if resource.namespaced { "default" } else { "" };
        let mut state = self.state.lock();
        let object_key = (key(resource), namespace.to_owned(), object.name().to_owned());
        state.create(object_key, object).expect("a new name");
        self.changed.send_replace(state.revision);
    }

    pub fn delete(&self, resource: &Resource, name: &str, options: &Value) {
        self.delete_in(if resource.namespaced { "default" } else { "" }, resource, name, options);
    }

    pub fn delete_in(&self, namespace: &str, resource: &Resource, name: &str, options: &Value) {
        let mut state = self.state.lock();
        state.delete(&(key(resource), namespace.to_owned(), name.to_owned()), options).expect("the object exists");
        self.changed.send_replace(state.revision);
    }

    pub async fn changed(&self, after: u64) -> u64 {
        let mut changes = self.changed.subscribe();
        *changes.wait_for(|revision| *revision > after).await.expect("the sender lives")
    }

    async fn respond(&self, request: Request<Body>) -> Response<Body> {
        let target = Target::of(&request);
        let (parts, sent) = request.into_parts();
        let sent = sent.collect().await.expect("a body").to_bytes();
        let sent: Value = if sent.is_empty() { Value::Null } else { serde_json::from_slice(&sent).expect("JSON") };
        if parts.method == Method::GET && target.query.contains("watch=true") {
            return self.watch(target);
        }
        let mut state = self.state.lock();
        let response = match parts.method {
            Method::GET => state.read_page(&target),
            Method::POST => {
                let mut object_key = target.object_key();
                object_key.2 = sent.name().to_owned();
                state.create(object_key, sent)
            }
            Method::PUT => state.update(&target, sent),
            Method::PATCH => {
                let kind = parts.headers[http::header::CONTENT_TYPE].to_str().expect("text");
                state.patch(&target, &sent, kind.contains("strategic"))
            }
            Method::DELETE => state.delete(&target.object_key(), &sent),
            method => panic!("unexpected {method}"),
        };
        self.changed.send_replace(state.revision);
        let (code, response) = match response {
            Ok(response) => (StatusCode::OK, response),
            Err((code, reason, message)) => {
                let (_, mut status) = status(code.as_u16(), reason, &message);
                status["details"]["name"] = target.name.into();
                (code, status)
            }
        };
        Response::builder().status(code).body(body(response.to_string())).expect("valid")
    }

    fn watch(&self, target: Target) -> Response<Body> {
        let start = target.query.split('&').find_map(|pair| pair.strip_prefix("resourceVersion="));
        let start: u64 = start.expect("a revision").parse().expect("a number");
        let (api, changes) = (self.clone(), self.changed.subscribe());
        let events = futures::stream::unfold((start, changes), move |(mut seen, mut changes)| {
            let (api, resource) = (api.clone(), target.resource.clone());
            async move {
                loop {
                    let now = *changes.wait_for(|revision| *revision > seen).await.ok()?;
                    while api.state.lock().lagging.contains(&resource) {
                        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                    }
                    let state = api.state.lock();
                    let from = state.log.partition_point(|(revision, ..)| *revision <= seen);
                    let events =
                        state.log[from..].iter().filter(|(revision, of, _)| *revision <= now && *of == resource);
                    let text: String = events.map(|(.., event)| format!("{event}\n")).collect();
                    drop(state);
                    seen = now;
                    if !text.is_empty() {
                        return Some((Bytes::from(text), (seen, changes)));
                    }
                }
            }
        });
        let frames = events.map(|bytes| Ok::<_, BoxError>(Frame::data(bytes)));
        Response::new(StreamBody::new(frames).boxed_unsync())
    }
}

fn key(resource: &Resource) -> String {
    let group = if resource.group.is_empty() { "core" } else { &resource.group };
    format!("{group}/{}/{}", resource.version, resource.plural)
}

fn has_finalizers(object: &Object) -> bool {
    !object.items("/metadata/finalizers").is_empty() || !object.items("/spec/finalizers").is_empty()
}

impl State {
    /// The metrics of all running pods; selectors do not matter here.
    fn metrics(&self) -> ApiResult {
        let Some(load) = &self.load else {
            return Err((StatusCode::NOT_FOUND, "NotFound", "the server could not find the requested resource".into()));
        };
        let running =
            self.objects.iter().filter(|((of, ..), pod)| of == "core/v1/pods" && pod["status"]["phase"] == "Running");
        let items: Vec<_> = running
            .map(|(_, pod)| {
                let time = schema::time::format(now());
                let containers = json!([{"name": "c", "usage": load}]);
                json!({"metadata": {"name": pod.name()}, "timestamp": time, "window": "0s", "containers": containers})
            })
            .collect();
        Ok(json!({"items": items}))
    }

    fn scale(&self, target: &Target) -> ApiResult {
        let object = self.objects.get(&target.object_key()).ok_or_else(|| not_found(&target.object_key()))?;
        let labels = object.map("/spec/selector/matchLabels").into_iter().flatten();
        let selector: Vec<_> =
            labels.map(|(label, value)| format!("{label}={}", value.as_str().expect("text"))).collect();
        let status = json!({"replicas": object.int("/status/replicas").unwrap_or(0), "selector": selector.join(",")});
        let spec = json!({"replicas": object["spec"]["replicas"]});
        Ok(json!({
            "kind": "Scale", "apiVersion": "autoscaling/v1",
            "metadata": object["metadata"], "spec": spec, "status": status,
        }))
    }

    fn read_page(&mut self, target: &Target) -> ApiResult {
        let parameter = |name: &str| target.query.split('&').find_map(|pair| pair.strip_prefix(name));
        let mut page = match parameter("continue=") {
            Some(token) => self.pages[token.parse::<usize>().expect("a token")].take(),
            None => self.read(target)?,
        };
        if parameter("limit=").is_some() && page.items("/items").len() > PAGE {
            let rest = page["items"].as_array_mut().expect("a list").split_off(PAGE);
            self.pages.push(json!({"kind": "List", "metadata": page["metadata"], "items": rest}));
            page["metadata"]["continue"] = (self.pages.len() - 1).to_string().into();
        }
        Ok(page)
    }

    fn read(&self, target: &Target) -> ApiResult {
        if target.resource == "metrics.k8s.io/v1beta1/pods" {
            return self.metrics();
        }
        if target.subresource == "scale" {
            return self.scale(target);
        }
        if !target.name.is_empty() {
            return self.objects.get(&target.object_key()).cloned().ok_or_else(|| not_found(&target.object_key()));
        }
        let all = self.objects.iter().filter(|((resource, namespace, _), _)| {
            *resource == target.resource && (target.namespace.is_empty() || *namespace == target.namespace)
        });
        let items: Vec<_> = all.map(|(_, object)| object).collect();
        Ok(json!({"kind": "List", "metadata": {"resourceVersion": self.revision.to_string()}, "items": items}))
    }

    fn create(&mut self, mut object_key: ObjectKey, mut object: Object) -> ApiResult {
        self.names += 1;
        let number = self.names;
        let metadata = &mut object["metadata"];
        if object_key.2.is_empty() {
            object_key.2 = format!("{}{number:05}", metadata["generateName"].as_str().expect("a name or generateName"));
            metadata["name"] = object_key.2.as_str().into();
        }
        if self.objects.contains_key(&object_key) {
            return Err((StatusCode::CONFLICT, "AlreadyExists", format!("\"{}\" already exists", object_key.2)));
        }
        if !object_key.1.is_empty() {
            metadata["namespace"] = object_key.1.as_str().into();
        }
        metadata["uid"] = format!("uid-{number:05}").into();
        metadata["creationTimestamp"] = schema::time::format(now()).into();
        metadata["generation"] = 1.into();
        if object_key.0 == "core/v1/pods" && object["status"].as_object().is_none_or(serde_json::Map::is_empty) {
            object["status"] = json!({"phase": "Pending"});
        }
        Ok(self.put(object_key, object))
    }

    fn update(&mut self, target: &Target, mut sent: Object) -> ApiResult {
        let object_key = target.object_key();
        let Some(stored) = self.objects.get(&object_key) else { return Err(not_found(&object_key)) };
        if !sent.resource_version().is_empty() && sent.resource_version() != stored.resource_version() {
            return Err(conflict());
        }
        if !sent.uid().is_empty() && sent.uid() != stored.uid() {
            return Err(conflict());
        }
        if target.subresource == "scale" {
            let replicas = sent["spec"]["replicas"].take();
            sent = stored.clone();
            sent["spec"]["replicas"] = replicas;
        }
        let (own, others) = match target.subresource.as_str() {
            "scale" => ("spec", "status"),
            "" | "finalize" => ("spec", "status"),
            "status" => ("status", "spec"),
            other => panic!("unexpected subresource {other}"),
        };
        if others == "spec" || !stored["status"].is_null() {
            sent[others] = stored[others].clone();
        }
        if sent == *stored {
            return Ok(sent);
        }
        if own == "spec" && sent["spec"] != stored["spec"] {
            let generation = stored.int("/metadata/generation").unwrap_or(0);
            sent["metadata"]["generation"] = (generation + 1).into();
        }
        Ok(self.put(object_key, sent))
    }

    fn patch(&mut self, target: &Target, patch: &Value, is_strategic: bool) -> ApiResult {
        let object_key = target.object_key();
        let Some(stored) = self.objects.get(&object_key) else { return Err(not_found(&object_key)) };
        let uid = patch.uid();
        if !uid.is_empty() && uid != stored.uid() {
            return Err((StatusCode::UNPROCESSABLE_ENTITY, "Invalid", "field is immutable".into()));
        }
        let mut object = stored.clone();
        merge(&mut object, patch, is_strategic);
        self.update(target, object)
    }

    /// A bound pod stays until its kubelet deletes it. Dependents are deleted with their owner, or before it.
    fn delete(&mut self, object_key: &ObjectKey, options: &Value) -> ApiResult {
        let Some(mut object) = self.objects.get(object_key).cloned() else { return Err(not_found(object_key)) };
        let uid = options.text("/preconditions/uid");
        if !uid.is_empty() && uid != object.uid() {
            return Err(conflict());
        }
        let is_running = object_key.0 == "core/v1/pods" && !object.text("/spec/nodeName").is_empty();
        let waits = is_running
            && options.int("/gracePeriodSeconds") != Some(0)
            && !matches!(object.text("/status/phase"), "Succeeded" | "Failed");
        match (options.text("/propagationPolicy"), self.has_collector) {
            ("Orphan", false) => self.orphan(object.uid()),
            ("Orphan", true) => object["metadata"]["finalizers"] = json!(["orphan"]),
            ("Foreground", true) => object["metadata"]["finalizers"] = json!(["foregroundDeletion"]),
            _ => {}
        }
        if waits || has_finalizers(&object) {
            if !object.is_deleted() {
                object["metadata"]["deletionTimestamp"] = schema::time::format(now()).into();
                object = self.put(object_key.clone(), object);
            }
            return Ok(object);
        }
        self.remove(object_key);
        Ok(json!({"kind": "Status", "status": "Success"}))
    }

    fn orphan(&mut self, owner: &str) {
        for (object_key, mut object) in self.dependents(owner) {
            let owners = object["metadata"]["ownerReferences"].as_array_mut().expect("has an owner");
            owners.retain(|reference| reference["uid"] != owner);
            self.put(object_key, object);
        }
    }

    fn dependents(&self, owner: &str) -> Vec<(ObjectKey, Object)> {
        let owned = |object: &Object| object.items("/metadata/ownerReferences").iter().any(|of| of["uid"] == owner);
        self.objects.iter().filter(|(_, object)| owned(object)).map(|(p, o)| (p.clone(), o.clone())).collect()
    }

    fn remove(&mut self, object_key: &ObjectKey) {
        let Some(mut object) = self.objects.remove(object_key) else { return };
        self.revision += 1;
        object["metadata"]["resourceVersion"] = self.revision.to_string().into();
        self.log.push((self.revision, object_key.0.clone(), json!({"type": "DELETED", "object": object})));
        if self.has_collector {
            return;
        }
        for (object_key, _) in self.dependents(object.uid()) {
            self.delete(&object_key, &Value::Null).expect("a dependent");
        }
    }

    fn put(&mut self, object_key: ObjectKey, mut object: Object) -> Object {
        if object.is_deleted() && !has_finalizers(&object) && object_key.0 != "core/v1/pods" {
            self.objects.insert(object_key.clone(), object.clone());
            self.remove(&object_key);
            return object;
        }
        self.revision += 1;
        object["metadata"]["resourceVersion"] = self.revision.to_string().into();
        let kind = if self.objects.insert(object_key.clone(), object.clone()).is_some() { "MODIFIED" } else { "ADDED" };
        self.log.push((self.revision, object_key.0, json!({"type": kind, "object": object})));
        object
    }
}
