//! The pod subresources that are proxied to the kubelet: `log`, `exec`, `attach` and `portforward`.

use form_urlencoded::Serializer;
use futures::future::{BoxFuture, Either, select};
use http::{HeaderValue, Request as HttpRequest, Response, header};
use rustls::pki_types::ServerName;
use schema::{Object, ObjectExt};
use serde_json::json;
use streams::{Streams, forward};

use crate::{
    api::{Cause, Status, Verb},
    authorization::Action,
    http::{
        body::{self, Body},
        proxy_request,
        query::Query,
        resources::Request,
        state::Server,
    },
    loopback::View,
    registry::loopback::LoopbackClient,
    transport::dial::{CONNECT, Connection, connect},
};

const DEFAULT_PORT: u16 = 10250;

/// A kubelet's address, as reported in its Node's status.
pub struct Kubelet<'a> {
    node: &'a str,
    pub host: String,
    pub port: u16,
}

impl<'a> Kubelet<'a> {
    pub async fn of(server: &Server, name: &'a str) -> Result<Self, Status> {
        let node = LoopbackClient(server.registry.clone()).get("", "nodes", "", name).await?;
        let all = node.items("/status/addresses");
        let preferred = &server.registry.config.kubelet_addresses;
        let found = preferred.iter().find_map(|kind| all.iter().find(|address| address["type"] == *kind));
        let Some(host) = found.map(|address| address.text("/address").to_owned()) else {
            return Err(Status::internal(&format!("no preferred addresses found; known addresses: {}", json!(all))));
        };
        let known = node.int("/status/daemonEndpoints/kubeletEndpoint/Port").and_then(|port| u16::try_from(port).ok());
        Ok(Self { node: name, host, port: known.filter(|port| *port != 0).unwrap_or(DEFAULT_PORT) })
    }

    /// Connects to `address`, which is the host or one of its addresses, with the kubelet client certificate. If the
    /// node has a tunnel, or opens one meanwhile, the faster way is taken.
    pub async fn connect(&self, request: &Request<'_>, address: &str) -> Result<Connection, Status> {
        let is_log = request.context.target.info.subresource == "log";
        let skip_verify = is_log && request.context.query.flag("insecureSkipTLSVerifyBackend") == Some(true);
        let server: &Server = request.server;
        let direct: BoxFuture<'_, _> = Box::pin(self.dial(server, address, skip_verify));
        let called: BoxFuture<'_, _> = Box::pin(server.tunnels.call(self.node));
        let deadline = tokio::time::Instant::now() + CONNECT;
        let stream = match select(direct, called).await {
            Either::Left((Err(status), called)) if server.tunnels.is_open(self.node) => {
                tokio::time::timeout_at(deadline, called).await.map_err(|_| status)?
            }
            Either::Left((direct, _)) => return direct,
            Either::Right((stream, _)) => stream,
        };
        self.handshake(server, stream, skip_verify).await
    }

    /// Connects without a tunnel.
    pub async fn dial(&self, server: &Server, address: &str, skip_verify: bool) -> Result<Connection, Status> {
        let stream = connect(&server.registry.config.egress, (address, self.port), None, "").await?;
        self.handshake(server, stream, skip_verify).await
    }

    async fn handshake(&self, server: &Server, stream: Connection, skip_verify: bool) -> Result<Connection, Status> {
        let tls = server.kubelet_tls.read().clone();
        let name = ServerName::try_from(self.host.clone()).map_err(|error| unreachable(&error))?;
        let stream = tokio::time::timeout(CONNECT, tls.handshake(stream, self.node, name, skip_verify)).await;
        stream.map_err(|elapsed| unreachable(&elapsed))?.map_err(|error| unreachable(&error))
    }
}

/// Connects to a node's kubelet. Also returns its `host:port`.
async fn dial_kubelet(request: &Request<'_>, node: &str) -> Result<(Connection, String), Status> {
    let kubelet = Kubelet::of(request.server, node).await?;
    Ok((kubelet.connect(request, &kubelet.host).await?, authority(&kubelet.host, kubelet.port)))
}

pub fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Validates the container name, which defaults to the pod's only container.
fn container(pod: &Object, context: &str) -> Result<String, Status> {
    let lists = ["/spec/initContainers", "/spec/containers", "/spec/ephemeralContainers"];
    let names: Vec<&str> = lists.iter().flat_map(|list| pod.items(list)).map(|one| one.text("/name")).collect();
    let pod_name = pod.name();
    if !context.is_empty() {
        return if names.contains(&context) {
            Ok(context.to_owned())
        } else {
            Err(Status::bad_request(format!("container {context} is not valid for pod {pod_name}")))
        };
    }
    match pod.items("/spec/containers") {
        [only] => Ok(only.text("/name").to_owned()),
        _ => Err(Status::bad_request(format!(
            "a container name must be specified for pod {pod_name}, choose one of: [{}]",
            names.join(" ")
        ))),
    }
}

async fn pod(request: &Request<'_>) -> Result<std::sync::Arc<Object>, Status> {
    let view = LoopbackClient(request.server.registry.clone());
    view.get("", "pods", request.namespace(), &request.context.target.info.name).await
}

/// Validates the `PodLogOptions` and builds the kubelet's query string.
fn log_query(query: &Query, pod: &str) -> Result<String, Status> {
    let mut kubelet_query = Serializer::new(String::new());
    for flag in ["follow", "previous", "timestamps"] {
        if query.flag(flag).unwrap_or(false) {
            kubelet_query.append_pair(flag, "true");
        }
    }
    let mut causes = Vec::new();
    for (number, minimum) in [("sinceSeconds", 1), ("tailLines", 0), ("limitBytes", 1)] {
        if let Some(value) = query.number(number)? {
            if value < minimum {
                let why = if minimum == 0 { "must be greater than or equal to 0" } else { "must be greater than 0" };
                causes.push(Cause::invalid(number, value, why));
            }
            kubelet_query.append_pair(number, &value.to_string());
        }
    }
    for text in ["sinceTime", "stream"] {
        if let Some(value) = query.find(text) {
            kubelet_query.append_pair(text, value);
        }
    }
    if query.find("sinceSeconds").is_some() && query.find("sinceTime").is_some() {
        causes.push(Cause::forbidden("", "at most one of `sinceTime` or `sinceSeconds` may be specified"));
    }
    if causes.is_empty() { Ok(kubelet_query.finish()) } else { Err(Status::invalid("", "PodLogOptions", pod, &causes)) }
}

pub async fn log(request: &Request<'_>) -> Result<Response<Body>, Status> {
    let query = &request.context.query;
    let pod = pod(request).await?;
    let container = container(&pod, query.text("container"))?;
    let kubelet_query = log_query(query, pod.name())?;
    let node = pod.text("/spec/nodeName");
    if node.is_empty() {
        return Ok(body::response(204, "text/plain", ""));
    }
    let path = format!("/containerLogs/{}/{}/{container}?{kubelet_query}", pod.namespace(), pod.name());
    let (connection, host) = dial_kubelet(request, node).await?;
    let context = HttpRequest::builder().uri(path).header(header::HOST, host).body(body::full(""));
    let context = context.map_err(|error| Status::bad_request(error.to_string()))?;
    let mut response = forward(context, connection, None).await.map_err(|error| unreachable(&*error))?;
    if !response.status().is_success() {
        let code = response.status().as_u16();
        let why = body::read(response.into_body()).await?;
        return Err(log_error(code, pod.name(), &String::from_utf8_lossy(&why)));
    }
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response.extensions_mut().insert(streams::Framing::Pieces);
    Ok(response)
}

/// Converts a kubelet's error response, with the body `text`, to the `Status` that upstream returns.
fn log_error(code: u16, pod: &str, text: &str) -> Status {
    let (reason, message) = match code {
        400 => return Status::bad_request(text),
        500 => return Status::internal(text),
        401 => ("Unauthorized", "the server has asked for the client to provide credentials".to_owned()),
        403 => ("Forbidden", text.to_owned()),
        404 => ("NotFound", "the server could not find the requested resource".to_owned()),
        429 => (
            "TooManyRequests",
            "the server has received too many requests and has asked us to try again later".to_owned(),
        ),
        503 => ("ServiceUnavailable", "the server is currently unable to handle the request".to_owned()),
        501.. => {
            let text = schema::go_format::quote(text);
            ("InternalError", format!("an error on the server ({text}) has prevented the request from succeeding"))
        }
        _ => ("", format!("the server responded with the status code {code} but did not return more information")),
    };
    let mut status = Status::new(code, reason, format!("{message} ( pods/log {pod})"));
    status.details = json!({"name": pod, "kind": "pods/log"});
    status
}

pub fn unreachable(error: &(dyn std::error::Error + Send + Sync)) -> Status {
    Status::new(503, "ServiceUnavailable", format!("error trying to reach service: {error}"))
}

/// Builds the kubelet's query string and the options object for admission.
fn stream_query(query: &Query, kind: &str, streams: Streams) -> (String, Object) {
    let mut kubelet_query = Serializer::new(String::new());
    let kind_name = match kind {
        "exec" => "PodExecOptions",
        "attach" => "PodAttachOptions",
        _ => "PodPortForwardOptions",
    };
    let mut object = json!({"kind": kind_name, "apiVersion": "v1"});
    if kind == "portforward" {
        let ports: Vec<&str> = query.all("ports").flat_map(|ports| ports.split(',')).collect();
        if !ports.is_empty() {
            kubelet_query.append_pair("port", &ports.join(","));
            object["ports"] = ports.iter().filter_map(|port| port.parse::<u16>().ok()).collect::<Vec<_>>().into();
        }
        return (kubelet_query.finish(), object);
    }
    for (name, sent, is_on) in [
        ("stdin", "input", streams.stdin),
        ("stdout", "output", streams.stdout),
        ("stderr", "error", streams.stderr),
        ("tty", "tty", streams.tty),
    ] {
        if is_on {
            kubelet_query.append_pair(sent, "1");
            object[name] = true.into();
        }
    }
    if let Some(name) = query.find("container") {
        object["container"] = name.into();
    }
    if kind == "exec" {
        kubelet_query.extend_pairs(query.all("command").map(|part| ("command", part)));
        object["command"] = query.all("command").collect::<Vec<_>>().into();
    }
    (kubelet_query.finish(), object)
}

/// Requires `create` for a stream. A WebSocket upgrade is a GET, which read-only users may send.
pub async fn authorize_stream(request: &Request<'_>) -> Result<(), Status> {
    let user = &request.context.user;
    let info = &request.context.target.info;
    if info.verb != Verb::Create {
        let action = Action { verb: "create", ..Action::from(info) };
        let decision = request.server.guard.authorizer.authorize(user, &action).await;
        if !decision.allowed {
            return Err(action.forbidden(user, &decision.reason));
        }
    }
    Ok(())
}

/// Handles `exec`, `attach` and `portforward`.
pub async fn stream(request: &Request<'_>, kind: &str, body: Body) -> Result<Response<Body>, Status> {
    authorize_stream(request).await?;
    let query = &request.context.query;
    let flag = |name: &str| query.flag(name).unwrap_or(false);
    let streams = Streams { stdin: flag("stdin"), stdout: flag("stdout"), stderr: flag("stderr"), tty: flag("tty") };
    let (kubelet_query, object) = stream_query(query, kind, streams);
    let options = request.options("CreateOptions", false)?;
    request.call(&options).connect(object).await?;
    let pod = pod(request).await?;
    let namespace = pod.namespace();
    let name = pod.name();
    let path = match kind {
        "portforward" => format!("/portForward/{namespace}/{name}"),
        _ => format!("/{kind}/{namespace}/{name}/{}", container(&pod, query.text("container"))?),
    };
    let node = pod.text("/spec/nodeName");
    if node.is_empty() {
        return Err(Status::bad_request(format!("pod {name} does not have a host assigned")));
    }
    if !request.context.header(header::CONNECTION).to_ascii_lowercase().contains("upgrade") {
        return Err(Status::bad_request("Upgrade request required"));
    }
    let (connection, host) = dial_kubelet(request, node).await?;
    let mut context = backend_request(request, &format!("{path}?{kubelet_query}"), &host, body)?;
    // Admission has checked this pod, but the node may still run a deleted one of the same name. A mirror pod's UID is
    // not that of its static pod.
    if pod.annotation("kubernetes.io/config.mirror").is_none() {
        let uid = HeaderValue::from_str(pod.uid()).map_err(|error| Status::internal(&error.to_string()))?;
        context.headers_mut().insert(streams::POD_UID_HEADER, uid);
    }
    let streams = (kind != "portforward").then_some(streams);
    upgraded(forward(context, connection, streams).await.map_err(|error| unreachable(&*error))?)
}

/// Passes on an upgrade or an error. The client would follow a redirect with its own credentials.
pub fn upgraded(response: Response<Body>) -> Result<Response<Body>, Status> {
    match response.status().as_u16() {
        101 | 400.. => Ok(response),
        code => Err(Status::new(502, "", format!("invalid upgrade response: status code {code}"))),
    }
}

/// Builds the request to send to the backend.
pub fn backend_request(request: &Request<'_>, path: &str, host: &str, body: Body) -> Result<HttpRequest<Body>, Status> {
    proxy_request(request.context, path, host, body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubelet_errors_are_converted_to_statuses() {
        let waiting = "container \"c\" in pod \"p\" is waiting to start: ContainerCreating";
        let status = log_error(400, "p", waiting);
        assert_eq!((status.code, &*status.reason, &*status.message), (400, "BadRequest", waiting));
        assert_eq!(log_error(404, "p", "x").message, "the server could not find the requested resource ( pods/log p)");
    }
}
