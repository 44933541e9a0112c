//! The audit filter: wraps request handling and records an event for each stage.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, header, request::Parts};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{
    AuthenticatedRequest,
    body::{self, Body},
    decode, is_long_running,
    negotiate::Negotiated,
    path::ParsedPath,
    refusal, serve,
    state::Server,
};
use crate::{
    admission::PATCH_ANNOTATION,
    api::{PeerAddress, PeerCertificates, Status, User},
    audit::{Decision, Level, decode_body, event, user_info},
    authorization::{Decision as Access, Impersonated},
    budget::{self, Budget},
};

/// The audit context: annotations and the impersonated user, collected while a request is served.
#[derive(Debug, Default)]
pub struct AuditContext {
    annotations: Mutex<BTreeMap<String, String>>,
    impersonated: Mutex<Option<Impersonated>>,
    /// `None` unless the event includes the request's body.
    request_object: Option<RequestObject>,
    /// `None` unless the request is audited.
    pub body_metadata: Option<Arc<BodyMetadata>>,
}

/// What identifies the object in a request's body. The event's `objectRef` needs it, since a create's URL has no name.
#[derive(Debug, Default)]
pub struct BodyMetadata(Mutex<Vec<(&'static str, String)>>);

impl BodyMetadata {
    pub fn record(&self, object: &Value) {
        let field = |name: &'static str| {
            let text = object["metadata"][name].as_str().filter(|text| !text.is_empty())?;
            Some((name, text.to_owned()))
        };
        *self.0.lock() = ["namespace", "name", "uid", "resourceVersion"].into_iter().filter_map(field).collect();
    }

    /// The URL's namespace and name take precedence.
    fn add_to_event(&self, event: &mut Value) {
        for (name, text) in self.0.lock().drain(..) {
            if event["objectRef"][name].is_null() {
                event["objectRef"][name] = text.into();
            }
        }
    }
}

#[derive(Debug)]
struct RequestObject {
    omits_managed_fields: bool,
    decoded: Mutex<Option<Value>>,
}

impl AuditContext {
    /// Decodes the body of an authorized request, if the event includes it, and returns it for the handler. One that
    /// takes too much memory is rejected.
    pub async fn record_body(
        &self,
        body: Body,
        headers: &HeaderMap,
        budget: &Arc<Budget>,
        on_offload: impl FnOnce(),
    ) -> Result<Body, Status> {
        let Some(object) = &self.request_object else { return Ok(body) };
        let headers = headers.clone();
        let omits_managed_fields = object.omits_managed_fields;
        let reading = Box::pin(async move {
            let bytes = body::read(body).await?;
            decode::reserve_for_any(&bytes, &headers).await?;
            let decoded = (!bytes.is_empty()).then(|| decode_body(&headers, &bytes, omits_managed_fields));
            Ok::<_, Status>((bytes, decoded))
        });
        let (bytes, decoded) = budget.run(reading, on_offload).await??;
        *object.decoded.lock() = decoded;
        Ok(body::full(bytes))
    }

    pub fn impersonated(&self, other: &Impersonated) {
        *self.impersonated.lock() = Some(other.clone());
    }

    pub fn decided(&self, decision: &Access) {
        let outcome = if decision.allowed { "allow" } else { "forbid" };
        let mut annotations = self.annotations.lock();
        annotations.insert("authorization.k8s.io/decision".to_owned(), outcome.to_owned());
        annotations.insert("authorization.k8s.io/reason".to_owned(), decision.reason.clone());
    }

    pub fn annotate(&self, annotations: &BTreeMap<String, String>) {
        self.annotations.lock().extend(annotations.iter().map(|(key, value)| (key.clone(), value.clone())));
    }

    fn add_to_event(&self, event: &mut Value, level: Level) {
        if let Some(object) = self.request_object.as_ref().and_then(|object| object.decoded.lock().take()) {
            event["requestObject"] = object;
        }
        if let Some(metadata) = &self.body_metadata {
            metadata.add_to_event(event);
        }
        if let Some(Impersonated { user, constraint }) = &*self.impersonated.lock() {
            event["impersonatedUser"] = user_info(user);
            if let Some(mode) = constraint {
                event["authenticationMetadata"] = json!({"impersonationConstraint": format!("impersonate:{mode}")});
            }
        }
        let mut annotations = self.annotations.lock();
        // A webhook's patch reveals parts of the object, so it needs at least the Request level.
        annotations.retain(|key, _| level >= Level::Request || !key.starts_with(PATCH_ANNOTATION));
        if !annotations.is_empty() {
            event["annotations"] = json!(*annotations);
        }
    }
}

/// The `sourceIPs`: addresses from proxy headers, then the peer address.
fn source_ips(parts: &Parts) -> Vec<String> {
    let text = |name: &str| parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("");
    let forwarded = text("x-forwarded-for").split(',').chain([text("x-real-ip")]).map(str::trim);
    let is_address = |text: &&str| text.parse::<std::net::IpAddr>().is_ok();
    let mut sources: Vec<String> = forwarded.filter(is_address).map(str::to_owned).collect();
    sources.dedup();
    if let Some(PeerAddress(address)) = parts.extensions.get() {
        let address = address.to_canonical().to_string();
        if sources.last() != Some(&address) {
            sources.push(address);
        }
    }
    sources
}

/// The request URI without the scheme and host, which HTTP/2 includes.
fn path_and_query(parts: &Parts) -> &str {
    parts.uri.path_and_query().map_or("/", |uri| uri.as_str())
}

fn agent(headers: &HeaderMap) -> &str {
    headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or("")
}

/// Records `ResponseComplete` when it is dropped. This covers watches and requests whose client disconnects.
struct CompletionGuard {
    server: Arc<Server>,
    decision: Decision,
    event: Value,
    audit_context: AuditContext,
}

impl Drop for CompletionGuard {
    fn drop(&mut self) {
        if let Some(audit) = self.server.audit.as_ref().filter(|_| !self.event.is_null()) {
            self.audit_context.add_to_event(&mut self.event, self.decision.level);
            audit.record(&self.decision, std::mem::take(&mut self.event), "ResponseComplete");
        }
    }
}

/// The event's `responseStatus`. If the body is a Status, its fields are copied.
fn status(code: u16, content: &Value) -> Value {
    let mut status = json!({"metadata": {}, "code": code});
    if content["kind"] == "Status" && content["apiVersion"] == "v1" {
        for field in ["status", "message", "reason", "details"] {
            if let Some(value) = content.get(field) {
                status[field] = value.clone();
            }
        }
    }
    status
}

async fn buffer_response(response: Response<Body>, accepted: &Negotiated) -> (Response<Body>, Bytes) {
    let (head, body) = response.into_parts();
    match body.collect().await.map(http_body_util::Collected::to_bytes) {
        Ok(bytes) => (Response::from_parts(head, body::full(bytes.clone())), bytes),
        Err(error) => (refusal(&Status::internal(&error.to_string()), accepted), Bytes::new()),
    }
}

/// Serves a request and records the events that the audit policy requires.
pub async fn with_audit(
    server: &Arc<Server>,
    id: &HeaderValue,
    accepted: &Negotiated,
    mut known: AuthenticatedRequest,
    body: Body,
) -> Response<Body> {
    let (parts, target, query, user) = &known;
    let audit_context = AuditContext::default();
    let audit = server.audit.as_ref().map(|audit| (audit, audit.decide(user, &target.info)));
    let Some((audit, decision)) = audit.filter(|(_, decision)| decision.level != Level::None) else {
        return serve(server, known, body, &audit_context).await.unwrap_or_else(|status| refusal(&status, accepted));
    };
    let id = id.to_str().unwrap_or("");
    let uri = path_and_query(parts);
    let mut event = event(&decision, id, uri, agent(&parts.headers), user, &target.info);
    event["sourceIPs"] = source_ips(parts).into();
    if !audit.admit(&decision, event.clone(), "RequestReceived").await {
        return refusal(&Status::internal("failed to store audit event"), accepted);
    }
    event["responseStatus"] = status(504, &Value::Null);
    let mut guard = CompletionGuard { server: server.clone(), decision, event, audit_context };
    let CompletionGuard { decision, event, audit_context, .. } = &mut guard;
    let long_running = is_long_running(target, query, user);
    let flow = server.pool.flow_of(user, &target.info.namespace);
    audit_context.body_metadata = Some(Arc::default());
    if decision.level >= Level::Request && !long_running {
        audit_context.request_object =
            Some(RequestObject { omits_managed_fields: decision.omits_managed_fields, decoded: Mutex::default() });
    }
    if decision.level == Level::RequestResponse {
        // The event includes the response body, so it must not be compressed.
        known.0.headers.remove(header::ACCEPT_ENCODING);
    }
    let served = Box::pin(serve(server, known, body, audit_context));
    let mut response = served.await.unwrap_or_else(|status| refusal(&status, accepted));
    let code = response.status().as_u16();
    if long_running && code < 400 {
        event["responseStatus"] = status(code, &Value::Null);
        audit_context.add_to_event(event, decision.level);
        audit.record(decision, event.clone(), "ResponseStarted");
        return response.map(|body| {
            let content = body.map_frame(move |frame| {
                // Capture the guard, so that it is dropped with the body.
                let _ = &guard;
                frame
            });
            content.boxed_unsync()
        });
    }
    if code >= 400 || decision.level == Level::RequestResponse {
        let (whole, bytes) = buffer_response(response, accepted).await;
        response = whole;
        let headers = response.headers().clone();
        let omits_managed_fields = decision.omits_managed_fields;
        let decoding = Box::pin(async move {
            budget::offload_for(bytes.len()).await;
            decode_body(&headers, &bytes, omits_managed_fields)
        });
        let content =
            Budget::new(&server.pool, flow, budget::Purpose::Read).run(decoding, || {}).await.unwrap_or_default();
        event["responseStatus"] = status(code, &content);
        if decision.level == Level::RequestResponse {
            event["responseObject"] = content;
        }
    } else {
        event["responseStatus"] = status(code, &Value::Null);
    }
    audit_context.add_to_event(event, decision.level);
    audit.record_completion(decision, event.take()).await;
    response
}

/// Records a request that failed authentication.
pub async fn unauthorized(server: &Server, id: &HeaderValue, parts: &Parts, target: &ParsedPath, rejection: &Status) {
    let Some(audit) = &server.audit else { return };
    let unauthenticated = User::default();
    let decision = audit.decide(&unauthenticated, &target.info);
    if decision.level == Level::None {
        return;
    }
    let has_token = parts
        .headers
        .get(header::AUTHORIZATION)
        .is_some_and(|value| value.to_str().is_ok_and(|text| text.trim().to_ascii_lowercase().starts_with("bearer ")));
    let has_certificate = parts.extensions.get::<PeerCertificates>().is_some_and(|peer| !peer.0.is_empty());
    let methods = [(has_token, "bearer"), (has_certificate, "x509")];
    let methods: Vec<&str> = methods.into_iter().filter_map(|(is_tried, name)| is_tried.then_some(name)).collect();
    let message = match methods.as_slice() {
        [] => "Authentication failed, no credentials provided".to_owned(),
        methods => format!("Authentication failed, attempted: {}", methods.join(", ")),
    };
    let id = id.to_str().unwrap_or("");
    let uri = path_and_query(parts);
    let mut event = event(&decision, id, uri, agent(&parts.headers), &unauthenticated, &target.info);
    event["sourceIPs"] = source_ips(parts).into();
    event["responseStatus"] = json!({"metadata": {}, "code": rejection.code, "message": message});
    audit.admit(&decision, event, "ResponseStarted").await;
}
