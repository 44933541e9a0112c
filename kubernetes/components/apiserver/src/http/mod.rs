//! The handler chain: CORS, authentication, audit, impersonation, flow control, authorization, timeout and routing.

mod aggregation;
mod api_groups;
mod audit;
pub mod body;
mod components;
pub mod cors;
pub mod decode;
mod discovery;
pub mod document;
pub mod encode;
mod for_nodes;
mod health;
pub mod kubelet_tls;
mod list;
mod long_running;
pub mod negotiate;
mod new_definitions;
pub mod openapi;
pub mod path;
mod pod_networks;
pub mod query;
pub mod readiness_stream;
pub mod resources;
pub mod root;
mod route;
mod seat;
mod starting;
pub mod state;
mod subresources;
mod tunnel;
pub mod virtual_host;
mod warnings;
pub mod watch;
mod watch_gzip;

use std::{mem::take, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue, Request, Response, header, request::Parts};
use http_body_util::BodyExt;
use hyper::body::Body as _;
use tokio::time::Instant;
use tracing::debug;

use self::{
    audit::{AuditContext, BodyMetadata, unauthorized, with_audit},
    body::{Body, BoxError},
    negotiate::{EndpointRestrictions, Negotiated},
    path::ParsedPath,
    query::Query,
    state::Server,
};
use crate::{
    api::{Status, User, Verb},
    authorization::{Action, node::node_name},
    budget::{self, Budget, Purpose, unsent::Owner},
    flow_control::{
        Rejection,
        waiting_bodies::{self, wait_with_body},
    },
    metrics::{self, Labels, Refusal},
    registry::{RequestState, loopback::LoopbackClient, metadata::new_uid, patch::APPLY},
    storage::Fence,
};

/// The request context: the parsed request, its user, and what is collected while handling it.
pub struct RequestContext {
    pub parts: Parts,
    pub target: ParsedPath,
    pub query: Query,
    pub user: Arc<User>,
    pub notes: RequestState,
    body_metadata: Option<Arc<BodyMetadata>>,
}

impl RequestContext {
    pub fn header(&self, name: HeaderName) -> &str {
        self.parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("")
    }

    pub fn accepted(&self, offer: EndpointRestrictions) -> Result<Negotiated, Status> {
        Negotiated::read(&self.parts.headers, &self.query, offer)
    }
}

pub const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// Handles a request. Errors become `Status` responses.
pub fn answer(server: Arc<Server>, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
    Box::pin(handle(server, request))
}

async fn handle(server: Arc<Server>, request: Request<Body>) -> Response<Body> {
    if let Some((_, service)) = server.mounted.get().filter(|(prefix, _)| request.uri().path().starts_with(prefix)) {
        let response: BoxFuture<'static, _> = Box::pin(tower::ServiceExt::oneshot(service.clone(), request));
        return response.await.unwrap_or_else(|error| body::response(500, "text/plain", error.to_string()));
    }
    let for_nodes = match server.mounted_for_nodes.get() {
        Some((prefix, service)) if request.uri().path().starts_with(prefix) => Some(service.clone()),
        _ => (request.uri().path() == tunnel::PATH).then(|| tunnel::service(server.clone())),
    };
    if let Some(service) = for_nodes {
        let response: BoxFuture<'_, _> = Box::pin(for_nodes::serve(&server, service, request));
        return response.await.unwrap_or_else(|status| refusal(&status, &Negotiated::json()));
    }
    let (parts, body) = request.into_parts();
    let id = parts
        .headers
        .get(AUDIT_ID)
        .cloned()
        .unwrap_or_else(|| HeaderValue::from_str(&new_uid()).expect("a UUID is plain text"));
    let origin = server.registry.config.origins.allowed_origin(&parts.headers);
    // A CORS preflight request carries no credentials.
    let mut response = if origin.is_some() && parts.method == http::Method::OPTIONS {
        let mut empty = Response::new(body::full(""));
        *empty.status_mut() = http::StatusCode::NO_CONTENT;
        empty
    } else {
        authenticated(&server, &id, parts, body).await
    };
    let headers = response.headers_mut();
    headers.insert(AUDIT_ID, id);
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache, private"));
    if let Some(directives) = &server.registry.config.strict_transport_security {
        headers.insert(header::STRICT_TRANSPORT_SECURITY, directives.clone());
    }
    if let Some(origin) = origin {
        cors::allow(origin, headers);
    }
    response
}

async fn authenticated(server: &Arc<Server>, id: &HeaderValue, mut parts: Parts, body: Body) -> Response<Body> {
    let query = Query::read(parts.uri.query());
    let is_head = parts.method == http::Method::HEAD;
    let accepted =
        Negotiated::read(&parts.headers, &query, EndpointRestrictions::PLAIN).unwrap_or_else(|_| Negotiated::json());
    let served = async {
        let target = path::read(&parts.method, parts.uri.path(), &query)?;
        let began = Instant::now();
        let user = server.authenticator.authenticate(&parts).await;
        metrics::authentication::attempt(user.as_ref().ok().map(|user| user.name.as_str()), began.elapsed());
        match user {
            Ok(user) => Ok((target, user)),
            Err(status) => {
                unauthorized(server, id, &parts, &target, &status).await;
                Err(status)
            }
        }
    };
    let served: BoxFuture<'_, _> = Box::pin(served);
    let response = match served.await {
        Ok((target, user)) => {
            server.authenticator.remove_credentials(&mut parts.headers);
            let upgrade = streams::wants_websocket(&parts.headers).then(|| parts.clone());
            let response = with_audit(server, id, &accepted, (parts, target, query, user), body).await;
            match upgrade.zip(response.extensions().get::<streams::Framing>().copied()) {
                Some((request, framing)) => {
                    let (head, body) = response.into_parts();
                    let mut upgraded = streams::as_messages(request, framing, body)
                        .unwrap_or_else(|error| refusal(&Status::bad_request(error.to_string()), &accepted));
                    upgraded.extensions_mut().extend(head.extensions);
                    upgraded
                }
                None => response,
            }
        }
        Err(status) => refusal(&status, &accepted),
    };
    if is_head {
        return response.map(|_| body::full(bytes::Bytes::new()));
    }
    response
}

pub type AuthenticatedRequest = (Parts, ParsedPath, Query, Arc<User>);

/// Handles an authenticated request, and records details for the audit log in `remarks`.
pub async fn serve(
    server: &Arc<Server>,
    known: AuthenticatedRequest,
    body: Body,
    audit_context: &AuditContext,
) -> Result<Response<Body>, Status> {
    let (mut parts, target, query, mut user) = known;
    let is_dry_run = query.find("dryRun").is_some();
    let reject = |guard: Refusal, retry_after: u32| {
        guard.count();
        let labels = labels(server, &parts, &target);
        server.metrics.requests.terminated(&labels, 429);
        let mut response = too_many_requests(retry_after);
        server.metrics.requests.answered(&labels, &mut response, Default::default(), is_dry_run);
        Ok(response)
    };
    // Before the check below, whose Retry-After is the same for all.
    let is_paced = node_name(&user).is_some() && resumes_volume_watch(&target, &query);
    let _starting = match is_paced.then(|| server.flow.volume_watches.start(server.is_bootstrapped())).transpose() {
        Ok(permit) => permit,
        Err(retry_after) => return reject(Refusal::Priority, retry_after),
    };
    // Before the request takes a seat, which it would leave idle.
    if target.info.verb == Verb::Update && renews_lease(&target) && node_name(&user).is_some() {
        server.flow.renewals.join_group().await;
    }
    // This precedes authorization, because on the first start the bootstrap roles are not all written yet.
    starting::check(server, &target)?;
    if let Some(other) = server.guard.authorizer.impersonate(&user, &target.info, &parts.headers).await? {
        audit_context.impersonated(&other);
        user = other.user;
    }
    let long_running = is_long_running(&target, &query, &user);
    let mut seat = if !long_running || starts_with_objects(&target, &query) {
        let entering: BoxFuture<'_, _> =
            Box::pin(wait_with_body(&parts, &target.info.namespace, server.flow.enter(&user, &target.info)));
        match entering.await {
            Ok(seat) => seat,
            Err(why) => return reject(Refusal::Priority, waiting_bodies::retry_after(&why, renews_lease(&target))),
        }
    } else {
        None
    };
    let mut action = Action::from(&target.info);
    // Other verbs ignore selectors, so an authorizer must not take them as narrowing the request.
    if matches!(target.info.verb, Verb::List | Verb::Watch | Verb::DeleteCollection) {
        (action.fields, action.labels) = (query.text("fieldSelector"), query.text("labelSelector"));
    }
    let decision = server.guard.authorizer.authorize(&user, &action).await;
    audit_context.decided(&decision);
    if !decision.allowed {
        debug!(user = user.name, path = target.info.path, reason = decision.reason, "forbidden");
        return Err(action.forbidden(&user, &decision.reason));
    }
    let turn = server.flow.hold_back(&mut seat, &user, &target.info, is_dry_run);
    let Ok(_ticket) = wait_with_body(&parts, &target.info.namespace, turn).await else {
        // The queue takes seconds to move, and clients that came back each second would take the CPU that moves it.
        return reject(Refusal::Priority, rand::random_range(5..=15));
    };
    let deadline = if long_running { None } else { Some(Instant::now() + request_timeout(server, &query)?) };
    let limit = server.registry.config.limits.request;
    let is_lease = renews_lease(&target);
    let is_write = !matches!(parts.method, http::Method::GET | http::Method::HEAD);
    let flow = server.pool.flow_of(&user, &target.info.namespace);
    // A busy controller would lose its leadership if its Lease queued behind its other requests.
    let flow = if is_lease { server.pool.id((flow, "leases")) } else { flow };
    // A webhook may ask for a review while the write that called it holds up the flow's other writes.
    let is_review = matches!(target.info.group.as_str(), "authentication.k8s.io" | "authorization.k8s.io");
    let flow = if is_review { server.pool.id((flow, "reviews")) } else { flow };
    let budget = Budget::new(&server.pool, flow, if is_write { Purpose::Write } else { Purpose::Read });
    let seat_uids = seat.as_mut().map(|seat| [take(&mut seat.schema_uid), take(&mut seat.level_uid)]);
    let bytes = initial_bytes(server, &target, &query, &user, (!long_running).then_some(&body));
    if target.info.is_resource && !budget.try_enter(bytes) {
        // Other flows can use the seat meanwhile, and the account's own queue now paces this one.
        seat = None;
        let _connection = long_running::keep_connection(&parts, flow);
        let turn = async {
            let entered = tokio::time::timeout_at(deadline.unwrap_or(Instant::now() + limit), budget.enter(bytes));
            entered.await.map_err(|_| Rejection::TimeOut)?.then_some(()).ok_or(Rejection::QueueFull)
        };
        if let Err(why) = Box::pin(wait_with_body(&parts, &target.info.namespace, turn)).await {
            return reject(Refusal::RequestMemory, waiting_bodies::retry_after(&why, is_lease));
        }
    }
    let charge = if long_running {
        long_running::charge(&mut parts, &target, &query, flow)?
    } else {
        long_running::keep_connection(&parts, flow)
    };
    let notes = RequestState::until(deadline.map(Instant::into_std));
    let body_metadata = audit_context.body_metadata.clone();
    let context = Arc::new(RequestContext { parts, target, query, user, notes, body_metadata });
    let is_listing = matches!(context.target.info.verb, Verb::List | Verb::Watch);
    // A request that is queued for the pool would keep other flows from their seats. A list needs its seat for longer.
    let mut early_seat = if is_listing && context.target.info.name.is_empty() { None } else { seat.take() };
    let handling = async {
        let info = &context.target.info;
        let answer = async {
            if !info.is_resource {
                let answer: BoxFuture<'_, _> = Box::pin(root::serve(server, &context, body));
                return answer.await;
            }
            let body = audit_context.record_body(body, &context.parts.headers, &budget, || early_seat = None).await?;
            if let Some(remote) = server.registry.remote(&info.group, &info.version) {
                let loopback = LoopbackClient(server.registry.clone());
                return Ok(Box::pin(aggregation::serve(&loopback, &context, &remote, body)).await);
            }
            serve_resource(server, &context, body, &budget, || early_seat = None).await
        };
        let mut response = answer.await.unwrap_or_else(|status| {
            refusal(&status, &context.accepted(EndpointRestrictions::PLAIN).unwrap_or_else(|_| Negotiated::json()))
        });
        for warning in warnings::headers(&context.notes.warnings.lock()) {
            response.headers_mut().append(header::WARNING, warning);
        }
        response
    };
    let began = Instant::now();
    let labels = labels(server, &context.parts, &context.target);
    let mut response = if let Some(deadline) = deadline {
        let _running = server.metrics.requests.begin(is_write);
        match tokio::time::timeout_at(deadline, handling).await {
            Ok(response) => response,
            Err(_) => {
                Refusal::Deadline.count();
                server.metrics.requests.terminated(&labels, 504);
                let status = Status::timeout("request did not complete within the allotted timeout", 0);
                refusal(&status, &Negotiated::json())
            }
        }
    } else {
        let watching = server.metrics.requests.watching(&labels);
        seat::hold_until_response(&mut seat, handling, limit).await.map(|body| {
            let counted = body.map_frame(move |frame| {
                // The gauge counts the request until the body is dropped.
                let _ = &watching;
                frame
            });
            counted.boxed_unsync()
        })
    };
    audit_context.annotate(&context.notes.annotations.lock());
    let times = [began.elapsed(), *context.notes.admission.lock()];
    server.metrics.requests.answered(&labels, &mut response, times, is_dry_run);
    for (name, uid) in [FLOW_SCHEMA, PRIORITY_LEVEL].into_iter().zip(seat_uids.into_iter().flatten()) {
        if let Ok(uid) = HeaderValue::try_from(uid) {
            response.headers_mut().insert(name, uid);
        }
    }
    let verb = context.target.info.verb;
    if !long_running && response.body().size_hint().exact().is_none() {
        budget.respond(matches!(verb, Verb::List | Verb::DeleteCollection));
        response = response.map(|body| body::within(budget, body));
    }
    if context.target.info.is_resource {
        // A watch pauses by itself, between its batches.
        response.extensions_mut().insert(Owner { flow, pauses: long_running && verb != Verb::Watch });
    }
    if let Some(charge) = charge {
        response.extensions_mut().insert(charge);
    }
    match verb {
        Verb::List if !long_running => response = response.map(|body| seat::hold_for_list(seat, body, limit)),
        Verb::Watch => response = seat::hold_for_initial_events(seat, response, began, limit),
        _ => {}
    }
    Ok(response)
}

async fn serve_resource(
    server: &Arc<Server>,
    context: &Arc<RequestContext>,
    body: Body,
    budget: &Arc<Budget>,
    on_offload: impl FnOnce(),
) -> Result<Response<Body>, Status> {
    let server = server.clone();
    let context = context.clone();
    let work = Fence::inherited(async move { resources::serve(&server, &context, body).await });
    budget.run(work, on_offload).await?
}

/// The memory that a request needs to begin: for the `body` that it buffers, or for the first page of a list.
fn initial_bytes(server: &Server, target: &ParsedPath, query: &Query, user: &User, body: Option<&Body>) -> usize {
    let info = &target.info;
    let reads_page = (matches!(info.verb, Verb::List | Verb::DeleteCollection) || starts_with_objects(target, query))
        && info.name.is_empty()
        // After a restart all nodes wait for the index at once, and their lists are short.
        && node_name(user).is_none()
        && server.registry.remote(&info.group, &info.version).is_none();
    body.map_or(0, body::length_max).max(if reads_page { budget::PAGE_BYTES } else { 0 })
}

/// Whether the request is a watch that first sends the current objects, which is as much work as a list.
fn starts_with_objects(target: &ParsedPath, query: &Query) -> bool {
    let is_from_any = || matches!(query.text("resourceVersion"), "" | "0");
    target.info.verb == Verb::Watch && query.flag("sendInitialEvents").unwrap_or_else(is_from_any)
}

/// Whether this is one of the requests of leader election.
fn renews_lease(target: &ParsedPath) -> bool {
    let info = &target.info;
    matches!(info.verb, Verb::Get | Verb::Create | Verb::Update)
        && (info.group.as_str(), info.resource.as_str()) == ("coordination.k8s.io", "leases")
}

fn resumes_volume_watch(target: &ParsedPath, query: &Query) -> bool {
    let info = &target.info;
    info.verb == Verb::Watch
        && matches!((info.group.as_str(), info.resource.as_str()), ("", "secrets" | "configmaps"))
        && !starts_with_objects(target, query)
}

fn labels<'a>(server: &Server, parts: &Parts, target: &'a ParsedPath) -> Labels<'a> {
    let is_apply =
        parts.headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(APPLY.as_bytes()));
    let catalog = server.registry.catalog();
    let info = &target.info;
    let resource = catalog.find(&info.group, &info.version, &info.resource);
    let is_served = resource
        .is_some_and(|resource| info.subresource.is_empty() || resource.subresource(&info.subresource).is_some());
    let is_deprecated = is_served && resource.is_some_and(|resource| !resource.deprecation.is_empty());
    Labels::new(info, is_apply, is_served, is_deprecated)
}

/// Returns the request timeout. The `timeout` parameter can only lower the server's limit.
fn request_timeout(server: &Server, query: &Query) -> Result<Duration, Status> {
    let limit = server.registry.config.limits.request;
    let text = query.text("timeout");
    match flags::duration(text) {
        Some(context) if !context.is_zero() => Ok(context.min(limit)),
        None if !text.is_empty() => Err(Status::bad_request(format!(
            "invalid timeout specified in the request URL - time: invalid duration {text:?}"
        ))),
        _ => Ok(limit),
    }
}

const FLOW_SCHEMA: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const PRIORITY_LEVEL: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

fn too_many_requests(retry_after: u32) -> Response<Body> {
    let text = "Too many requests, please try again later.\n";
    let mut response = body::response(429, "text/plain; charset=utf-8", text);
    response.headers_mut().insert(header::RETRY_AFTER, retry_after.into());
    response
}

/// Whether the request is exempt from the timeout and, except for a watch's initial events, from flow control.
pub fn is_long_running(target: &ParsedPath, query: &Query, user: &User) -> bool {
    let info = &target.info;
    if !info.is_resource {
        return readiness_stream::is_requested(target, query, user);
    }
    info.verb == Verb::Watch || matches!(info.subresource.as_str(), "attach" | "exec" | "proxy" | "log" | "portforward")
}

/// Converts a `Status` to a response.
pub fn refusal(status: &Status, accepted: &Negotiated) -> Response<Body> {
    let object = status.to_object();
    let (accepted, bytes) = match document::document(accepted, &object) {
        Ok(bytes) => (accepted.clone(), bytes),
        Err(_) => (Negotiated::json(), object.to_string().into()),
    };
    let mut response = body::response(status.code, &accepted.content_type(false), bytes);
    // client-go repeats any request whose response has the header, also a write that may have been committed.
    if let Some(seconds @ 1..) = status.details["retryAfterSeconds"].as_i64()
        && let Ok(seconds) = HeaderValue::from_str(&seconds.to_string())
    {
        response.headers_mut().insert(header::RETRY_AFTER, seconds);
    }
    response
}

/// Boxes the body of a hyper request into the type that handlers use.
pub fn incoming(request: Request<hyper::body::Incoming>) -> Request<Body> {
    request.map(|body| body.map_err(BoxError::from).boxed_unsync())
}

/// Builds the request to proxy, without the impersonation and `X-Remote-*` headers.
pub fn proxy_request(context: &RequestContext, path: &str, host: &str, body: Body) -> Result<Request<Body>, Status> {
    let mut parts = context.parts.clone();
    parts.uri = path.parse().map_err(|_| Status::bad_request(format!("{path:?} is no path")))?;
    parts.version = http::Version::HTTP_11;
    let is_identity_header = |name: &str| name.starts_with("impersonate-") || name.starts_with("x-remote-");
    let mut headers = http::HeaderMap::with_capacity(parts.headers.len());
    for (name, value) in &parts.headers {
        if name != header::HOST && !is_identity_header(name.as_str()) {
            headers.append(name, value.clone());
        }
    }
    headers.insert(header::HOST, HeaderValue::from_str(host).map_err(|error| Status::bad_request(error.to_string()))?);
    parts.headers = headers;
    Ok(Request::from_parts(parts, body))
}
