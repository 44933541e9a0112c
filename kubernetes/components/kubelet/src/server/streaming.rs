//! `kubectl exec`, `attach` and `port-forward`. The runtime serves the streams, and the kubelet proxies them.

use std::sync::Arc;

use api_client::{Body, BoxError, body};
use api_types::{ApiObject, core::Pod};
use http::{Request, Response, StatusCode, Uri, header};
use streams::Streams;
use tonic::Status;

use super::{HttpError, sessions::Session};
use crate::{
    host::Host,
    runtime::{
        cri::{self, PodSandboxState},
        rpc_text,
    },
    spec,
};

pub struct Target<'a> {
    pub namespace: &'a str,
    pub pod: &'a str,
    /// An empty uid matches any pod of that name.
    pub uid: &'a str,
    pub container: &'a str,
}

impl Target<'_> {
    pub fn pod(&self, host: &Host) -> Result<Arc<Pod>, HttpError> {
        let pod = host.status_cache.find(self.namespace, self.pod).map(|pod| pod.borrow().clone());
        let pod = pod.ok_or_else(|| HttpError::not_found("pod does not exist"))?;
        if self.uid.is_empty() || pod.uid() == self.uid { Ok(pod) } else { Err(HttpError::not_found("pod not found")) }
    }

    /// The id of the running container. It comes from the runtime, because the last status may be stale.
    pub async fn container(&self, host: &Host, pod: &Pod) -> Result<String, HttpError> {
        let containers = host.runtime.containers(Some(pod.uid())).await.map_err(|status| runtime_error(&status))?;
        let running = containers.into_iter().filter(|container| {
            container.state() == cri::ContainerState::ContainerRunning
                && container.metadata.as_ref().is_some_and(|metadata| metadata.name == self.container)
        });
        let newest = running.max_by_key(|container| container.created_at).map(|container| container.id);
        newest.ok_or_else(|| HttpError::internal(format!("container not found (\"{}\")", self.container)))
    }
}

/// Refuses a pod that only has the name of the one for which the API server has admitted the request.
fn check_uid(request: &Request<Body>, pod: &Pod) -> Result<(), HttpError> {
    let is_other = request.headers().get(streams::POD_UID_HEADER).is_some_and(|uid| uid != pod.uid());
    if is_other { Err(HttpError::not_found("pod not found")) } else { Ok(()) }
}

fn runtime_error(status: &Status) -> HttpError {
    let code = match status.code() {
        tonic::Code::NotFound => StatusCode::NOT_FOUND,
        tonic::Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    HttpError(code, rpc_text(status))
}

/// Reads the query: one `command` for each argument, and `input`, `output`, `error` and `tty` as `1` or `true`.
fn query(request: &Request<Body>) -> (Vec<String>, Streams) {
    let mut command = Vec::new();
    let mut streams = Streams::default();
    for (key, value) in form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()) {
        let set = matches!(value.as_ref(), "1" | "true");
        match key.as_ref() {
            "command" => command.push(value.into_owned()),
            "input" | "stdin" => streams.stdin |= set,
            "output" | "stdout" => streams.stdout |= set,
            "error" | "stderr" => streams.stderr |= set,
            "tty" => streams.tty |= set,
            _ => {}
        }
    }
    // A terminal has one output.
    streams.stderr &= !streams.tty;
    (command, streams)
}

pub async fn open(
    host: &Host,
    exec: bool,
    target: Target<'_>,
    request: Request<Body>,
) -> Result<Response<Body>, HttpError> {
    let (cmd, mut streams) = query(&request);
    if !(streams.stdin || streams.stdout || streams.stderr) {
        return Err(HttpError::bad_request("you must specify at least 1 of stdin, stdout, stderr"));
    }
    let pod = target.pod(host)?;
    check_uid(&request, &pod)?;
    let id = target.container(host, &pod).await?;
    let mut session = Session::begin(target.namespace, &request, 0)?;
    session.container = Some(id.clone());
    if !exec {
        // Whether there is a terminal was decided when the container was created.
        streams.tty = spec::container(&pod, target.container).is_some_and(|(_, container)| container.tty);
        streams.stderr &= !streams.tty;
    }
    let runtime = host.runtime.clone();
    let url = async move {
        let Streams { stdin, stdout, stderr, tty } = streams;
        if exec {
            runtime.exec(cri::ExecRequest { container_id: id, cmd, tty, stdin, stdout, stderr }).await
        } else {
            runtime.attach(cri::AttachRequest { container_id: id, stdin, tty, stdout, stderr }).await
        }
    };
    proxy(session, request, url, Some(streams)).await
}

pub async fn forward_ports(
    host: &Host,
    target: Target<'_>,
    request: Request<Body>,
) -> Result<Response<Body>, HttpError> {
    let pod = target.pod(host)?;
    check_uid(&request, &pod)?;
    let sandboxes = host.runtime.sandboxes(Some(pod.uid())).await.map_err(|status| runtime_error(&status))?;
    let ready = sandboxes.into_iter().find(|sandbox| sandbox.state() == PodSandboxState::SandboxReady);
    let ready = ready.ok_or_else(|| {
        HttpError::internal(format!("failed to find sandboxes for pod {}_{}", target.pod, target.namespace))
    })?;
    let ports = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    let ports = ports.filter(|(key, _)| matches!(key.as_ref(), "port" | "ports"));
    let ports = ports.flat_map(|(_, value)| value.split(',').map(str::to_owned).collect::<Vec<_>>());
    let port = ports.map(|port| port.parse::<u16>().map(i32::from)).collect::<Result<Vec<_>, _>>();
    let port = port.map_err(|error| HttpError::bad_request(format!("unable to parse port: {error}")))?;
    let session = Session::begin(target.namespace, &request, port.len())?;
    let request_url = cri::PortForwardRequest { pod_sandbox_id: ready.id, port };
    let runtime = host.runtime.clone();
    proxy(session, request, async move { runtime.port_forward(request_url).await }, None).await
}

/// The runtime's `url` is always used, also if the client leaves. [`Session::begin`] says why.
async fn proxy(
    session: Session,
    request: Request<Body>,
    url: impl Future<Output = Result<String, Status>> + Send + 'static,
    streams: Option<Streams>,
) -> Result<Response<Body>, HttpError> {
    let task = host::task::spawn(async move {
        let url = url.await.map_err(|status| runtime_error(&status))?;
        let response = forward(session, handshake(request), &url, streams).await;
        response.map_err(|error| HttpError::internal(format!("error dialing backend: {error}")))
    });
    task.await.map_err(|error| HttpError::internal(error.to_string()))?
}

async fn forward(
    session: Session,
    mut request: Request<Body>,
    url: &str,
    streams: Option<Streams>,
) -> Result<Response<Body>, BoxError> {
    let url: Uri = url.parse()?;
    let name = url.host().ok_or("the runtime named no host")?;
    let port = url.port_u16().unwrap_or(80);
    let connection = session.connect(name.trim_matches(['[', ']']), port).await?;
    *request.uri_mut() = url.path_and_query().map_or("/", |path| path.as_str()).parse()?;
    request.headers_mut().insert(header::HOST, format!("{name}:{port}").parse()?);
    streams::forward(request, connection, streams).await
}

/// Keeps only what negotiates the upgrade. The runtime gets no credentials, and no header such as `Expect` for which it
/// would refuse the request and leave its URL unused.
fn handshake(mut request: Request<Body>) -> Request<Body> {
    let all = std::mem::take(request.headers_mut());
    for (name, value) in &all {
        if matches!(name.as_str(), "connection" | "upgrade" | "origin" | "x-stream-protocol-version")
            || name.as_str().starts_with("sec-websocket-")
        {
            request.headers_mut().append(name.clone(), value.clone());
        }
    }
    request.map(|_| body(""))
}

/// Runs a command to completion and responds with its output.
pub async fn run(host: &Host, target: Target<'_>, request: Request<Body>) -> Result<Response<Body>, HttpError> {
    let pod = target.pod(host)?;
    let id = target.container(host, &pod).await?;
    let query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    let command = query.filter(|(key, _)| key == "cmd").map(|(_, value)| value.into_owned()).next().unwrap_or_default();
    let command = command.split(' ').map(str::to_owned).collect();
    let response = host.runtime.exec_sync_keeping(&id, command, std::time::Duration::ZERO, usize::MAX).await;
    let response = response.map_err(|status| runtime_error(&status))?;
    let output = [response.stdout, response.stderr].concat();
    if response.exit_code != 0 {
        let text = String::from_utf8_lossy(&output);
        return Err(HttpError::internal(format!("command exited with {}: {text}", response.exit_code)));
    }
    Ok(Response::new(body(output)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_not_opened_to_another_pod_of_the_same_name() {
        let pod = spec::fixture(serde_json::json!({"metadata": {"name": "p", "uid": "old"}}));
        let naming = |uid: &str| Request::builder().header(streams::POD_UID_HEADER, uid).body(body("")).unwrap();
        assert_eq!(check_uid(&naming("new"), &pod).unwrap_err().0, StatusCode::NOT_FOUND);
        check_uid(&naming("old"), &pod).unwrap();
        check_uid(&Request::new(body("")), &pod).unwrap();
    }

    #[test]
    fn the_runtime_gets_only_the_handshake() {
        let kept =
            ["connection", "sec-websocket-key", "upgrade", "x-stream-protocol-version", "x-stream-protocol-version"];
        let mut request = Request::builder();
        for name in kept.into_iter().chain(["authorization", "expect", "transfer-encoding"]) {
            request = request.header(name, "x");
        }
        let request = handshake(request.body(body("")).unwrap());
        let mut names: Vec<&str> = request.headers().iter().map(|(name, _)| name.as_str()).collect();
        names.sort_unstable();
        assert_eq!(names, kept);
    }
}
