//! The way from a client to the API server. It delays requests and watch events, applies the current
//! [`Disturbances`](crate::disturbances::Disturbances), and remembers who is writing what.

use std::{sync::Arc, time::Duration};

use api_client::{Body, BoxError, Client, Service, Token, body};
use apiserver::Fence;
use bytes::Bytes;
use futures::{future::BoxFuture, stream};
use http::{Method, Request, Response, StatusCode, header::RETRY_AFTER};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;
use schema::{Object, ObjectExt, time};
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::{
    actors::{HOST_PREFIX, LEASE, USER, leader},
    disturbances::{RequestFault, WatchEnd},
    host,
    in_flight::{Actor, Target},
    requests::Refusal,
    world::{World, tell},
};

/// Keeps a request in [`InFlight`](crate::in_flight::InFlight) until it is dropped.
struct Registration(&'static World, u64);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.in_flight.lock().remove(self.1);
    }
}

struct Link {
    world: &'static World,
    actor: Actor,
    /// Cancelled when the actor's process has ended.
    ended: CancellationToken,
    /// The last term of the actor's host. As in `rudder`, the store refuses its writes once another host leads.
    fence: Mutex<Option<Fence>>,
}

/// A client for the actor `name` in a process on `host`.
pub fn client(world: &'static World, name: &str, host: &str, ended: &CancellationToken) -> Client {
    let actor = Actor { name: name.to_owned(), host: host.to_owned() };
    let link = Link { world, actor, ended: ended.clone(), fence: Mutex::new(current_fence(world, host)) };
    let link = Arc::new(link);
    let service = tower::service_fn(move |request| {
        let link = link.clone();
        async move {
            match link.ended.run_until_cancelled(link.clone().send(request)).await {
                Some(response) => response,
                // Tasks that outlive their process must not spin on errors.
                None => std::future::pending().await,
            }
        }
    });
    Client::over(Service::new(service)).with_token(Token::Fixed(name.to_owned())).with_user_agent(name)
}

/// The current term, if it is that of `host`.
fn current_fence(world: &World, host: &str) -> Option<Fence> {
    let objects = world.objects.lock();
    let lease = objects.get("leases", "kube-system", LEASE).filter(|_| leader(&objects) == host)?;
    Some(Fence::new(lease))
}

/// The response of the metrics API: every running pod uses 100 MiB.
fn pod_metrics(world: &World, namespace: &str) -> Object {
    let objects = world.objects.lock();
    let pods = objects.all("pods").filter(|pod| pod.namespace() == namespace && pod["status"]["phase"] == "Running");
    let now = time::format(time::now());
    let items = pods.map(|pod| {
        json!({
            "metadata": {"name": pod.name(), "namespace": namespace}, "timestamp": now, "window": "15s",
            "containers": [{"name": pod.text("/spec/containers/0/name"), "usage": {"memory": "100Mi"}}],
        })
    });
    json!({"kind": "PodMetricsList", "apiVersion": "metrics.k8s.io/v1beta1", "items": items.collect::<Vec<_>>()})
}

/// The response of the external metrics API: the key `value` of the ConfigMap that has the metric's name.
fn external_metric(world: &World, target: &Target) -> Object {
    let objects = world.objects.lock();
    let source = objects.get("configmaps", &target.namespace, &target.resource);
    let items = Vec::from_iter(source.map(|source| json!({"value": source["data"]["value"]})));
    json!({"kind": "ExternalMetricValueList", "apiVersion": "external.metrics.k8s.io/v1beta1", "items": items})
}

async fn latency() {
    let most = if rand::random_bool(0.02) { 200 } else { 4 };
    sleep(Duration::from_millis(rand::random_range(1..=most))).await;
}

fn status(code: u16, reason: &str) -> Object {
    let details = if code == 429 { json!({"retryAfterSeconds": 1}) } else { json!({}) };
    json!({
        "kind": "Status", "status": "Failure", "code": code, "reason": reason,
        "message": format!("injected {reason}"), "details": details,
    })
}

fn respond(code: u16, document: &Object) -> Result<Response<Body>, BoxError> {
    Ok(Response::builder().status(code).body(body(document.to_string()))?)
}

fn refuse(refusal: &Refusal) -> Result<Response<Body>, BoxError> {
    let code = refusal.code.unwrap_or(403);
    let mut document =
        status(code, &StatusCode::from_u16(code)?.canonical_reason().unwrap_or_default().replace(' ', ""));
    let mut response = Response::builder().status(code);
    if let Some(seconds) = refusal.retry_after_seconds {
        document["details"]["retryAfterSeconds"] = seconds.into();
        response = response.header(RETRY_AFTER, seconds);
    }
    Ok(response.body(body(document.to_string()))?)
}

impl Link {
    /// Applies the scene's page size and refusals to a request that is not the scene's own.
    fn intercept(&self, request: &mut Request<Body>) -> Result<Option<Refusal>, BoxError> {
        if self.actor.host == USER {
            return Ok(None);
        }
        let mut requests = self.world.requests.lock();
        if let Some(size) = requests.page_size {
            *request.uri_mut() = request.uri().to_string().replace("limit=500", &format!("limit={size}")).parse()?;
        }
        let uri = request.uri().to_string().replace("%3D", "=").replace("%2F", "/");
        Ok(requests.record(format!("{} {} {uri}", self.actor.name, request.method())))
    }

    async fn send(self: Arc<Self>, mut request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let world = self.world;
        let target = Target::of(request.uri().path());
        let is_write = request.method() != Method::GET;
        if is_write && target.resource != "leases" {
            let mut fence = self.fence.lock();
            *fence = current_fence(world, &self.actor.host).or(fence.take());
            if let Some(fence) = &*fence {
                request.extensions_mut().insert(fence.clone());
            }
        }
        latency().await;
        if let Some(refusal) = self.intercept(&mut request)? {
            if refusal.is_executed {
                self.forward(request, &target).await?;
            }
            return refuse(&refusal);
        }
        let held = world.disturbances.lock().held.get(&self.actor.host).cloned();
        if let Some(released) = held {
            // A write that has left its process arrives even if the sender has given up.
            let delayed = async move {
                released.cancelled().await;
                self.forward(request, &target).await
            };
            return if is_write { tokio::spawn(delayed).await? } else { delayed.await };
        }
        if world.disturbances.lock().cut_off.contains(&self.actor.host) {
            return Err("no route to the API server".into());
        }
        let fault = if self.actor.name == USER { None } else { world.disturbances.lock().request_fault() };
        if let Some(fault) = fault {
            tell(format_args!("{fault:?} for {}: {} {}", self.actor.name, request.method(), request.uri().path()));
        }
        match fault {
            Some(RequestFault::TooManyRequests) => return respond(429, &status(429, "TooManyRequests")),
            Some(RequestFault::InternalError) => return respond(500, &status(500, "InternalError")),
            Some(RequestFault::Conflict) if is_write => {
                let key = world.objects.lock().key(&target.resource, &target.namespace, &target.name).cloned();
                key.into_iter().for_each(|key| world.commit(|store| store.touch(&key)));
            }
            _ => {}
        }
        let response = self.forward(request, &target).await;
        latency().await;
        match fault {
            Some(RequestFault::LostResponse) if rand::random() => respond(504, &status(504, "Timeout")),
            Some(RequestFault::LostResponse) => Err("connection reset".into()),
            _ => response,
        }
    }

    async fn forward(&self, request: Request<Body>, target: &Target) -> Result<Response<Body>, BoxError> {
        let (service, crashed) = self.world.control_plane.api_server().ok_or("connection refused")?;
        if request.uri().path().starts_with("/apis/metrics.k8s.io/") {
            return respond(200, &pod_metrics(self.world, &target.namespace));
        }
        if request.uri().path().starts_with("/apis/external.metrics.k8s.io/") {
            return respond(200, &external_metric(self.world, target));
        }
        let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
        let is_write = request.method() != Method::GET;
        let sent = (self.actor.clone(), request.method().clone(), target.clone());
        let _registration = is_write.then(|| Registration(self.world, self.world.in_flight.lock().add(sent)));
        let response: BoxFuture<'static, _> = Box::pin(service.oneshot(request));
        let response = crashed.run_until_cancelled(response).await.ok_or("connection reset")??;
        let (parts, content) = response.into_parts();
        if is_watch && parts.status.is_success() {
            return Ok(Response::from_parts(parts, self.watch(content, &target.resource, crashed)));
        }
        let content = crashed.run_until_cancelled(content.collect()).await.ok_or("connection reset")??.to_bytes();
        if parts.status == StatusCode::FORBIDDEN && self.actor.host.starts_with(HOST_PREFIX) {
            let refusal: Object = serde_json::from_slice(&content)?;
            if refusal.text("/message").contains("\" cannot ") {
                self.world.fail(format_args!("a component lacks a permission: {}", refusal.text("/message")));
            }
        }
        Ok(Response::from_parts(parts, body(content)))
    }

    /// The events of a watch, as late and as far as the disturbances let them through.
    fn watch(&self, events: Body, resource: &str, crashed: CancellationToken) -> Body {
        let ends = self.world.disturbances.lock().register_watch(&self.actor.host, resource);
        let watch = Watch { world: self.world, resource: resource.to_owned(), events, ends, crashed };
        let frames = stream::unfold(Some(watch), |watch| async move {
            let mut watch = watch?;
            let Watch { world, resource, events, ends, crashed } = &mut watch;
            let end = tokio::select! {
                biased;
                () = crashed.cancelled() => WatchEnd::Break,
                Ok(end) = ends => end,
                frame = delayed_frame(world, resource, events) => return Some((frame?, Some(watch))),
            };
            let expired = json!({"type": "ERROR", "object": status(410, "Expired")});
            match end {
                WatchEnd::Break => Some((Err("connection reset".into()), None)),
                WatchEnd::Expire => Some((Ok(Frame::data(Bytes::from(format!("{expired}\n")))), None)),
            }
        });
        StreamBody::new(frames).boxed_unsync()
    }
}

struct Watch {
    world: &'static World,
    resource: String,
    events: Body,
    ends: tokio::sync::oneshot::Receiver<WatchEnd>,
    crashed: CancellationToken,
}

async fn delayed_frame(world: &World, resource: &str, events: &mut Body) -> Option<Result<Frame<Bytes>, BoxError>> {
    let frame = events.frame().await;
    let stalled_until = world.disturbances.lock().stalled_until.get(resource).copied().unwrap_or_default();
    match stalled_until.checked_sub(host::elapsed()) {
        Some(left) => sleep(left).await,
        None => latency().await,
    }
    frame
}
