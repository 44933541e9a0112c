//! A single exec, HTTP, TCP or gRPC check (`pkg/probe`).

use std::{collections::HashMap, sync::LazyLock, time::Duration};

use api_types::core::{Container, ExecAction, HTTPGetAction, Probe};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, transport::Endpoint};
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};

use super::http;
use crate::{
    host::Host,
    runtime::{MAX_OUTPUT, cri, rpc_text},
    spec::expansion::{Budget, expand},
    time::duration_text,
};

static USER_AGENT: LazyLock<String> = LazyLock::new(|| format!("kube-probe/{}", schema::version::RELEASE));

/// Upstream's `probe.Result`, with the text for the event. A warning counts as success.
pub enum Outcome {
    Success,
    Warning(String),
    Failure(String),
    Unknown(String),
}

pub async fn run(
    host: &Host,
    probe: &Probe,
    container: &Container,
    id: &str,
    address: &str,
    limit: Duration,
) -> Outcome {
    if let Some(action) = &probe.exec {
        exec(host, action, container, id, limit).await
    } else if let Some(action) = &probe.http_get {
        http_get(action, container, address, limit).await
    } else if let Some(action) = &probe.tcp_socket {
        match http::resolve_port(&action.port, container) {
            Ok(port) => tcp(action.host.non_empty().unwrap_or(address), port, limit).await,
            Err(error) => Outcome::Unknown(error.to_string()),
        }
    } else if let Some(action) = &probe.grpc {
        let target = http::join_host_port(address, u16::try_from(action.port).unwrap_or(0));
        grpc(&target, action.service.as_deref().unwrap_or_default(), limit).await
    } else {
        Outcome::Unknown(format!("missing probe handler for {}", container.name))
    }
}

/// The start of standard output, then standard error.
pub fn exec_output(response: &cri::ExecSyncResponse) -> String {
    let output: Vec<u8> = response.stdout.iter().chain(&response.stderr).take(MAX_OUTPUT).copied().collect();
    String::from_utf8_lossy(&output).into_owned()
}

async fn exec(host: &Host, action: &ExecAction, container: &Container, id: &str, limit: Duration) -> Outcome {
    // Only variables with a literal value are expanded.
    let literal = container.env.iter().filter(|variable| !variable.value.is_empty() || variable.value_from.is_none());
    let values: HashMap<&str, &str> =
        literal.map(|variable| (variable.name.as_str(), variable.value.as_str())).collect();
    let mut budget = Budget::of_process("the probe's command");
    let command = action.command.iter().map(|argument| expand(argument, |name| values.get(name).copied(), &mut budget));
    let command = match command.collect() {
        Ok(command) => command,
        Err(error) => return Outcome::Unknown(error.to_string()),
    };
    match host.runtime.exec_sync(id, command, limit).await {
        Ok(response) if response.exit_code == 0 => Outcome::Success,
        Ok(response) => Outcome::Failure(exec_output(&response)),
        Err(status) if status.code() == Code::DeadlineExceeded => {
            Outcome::Failure(format!("command timed out: {}", rpc_text(&status)))
        }
        Err(status) => Outcome::Unknown(rpc_text(&status)),
    }
}

async fn http_get(action: &HTTPGetAction, container: &Container, address: &str, limit: Duration) -> Outcome {
    let url = match http::first_url(action, container, address) {
        Ok(url) => url,
        Err(error) => return Outcome::Unknown(error.to_string()),
    };
    let deadline = Instant::now() + limit;
    match timeout_at(deadline, http::get(action, container, address, &USER_AGENT)).await {
        Ok(Ok(response)) => {
            let code = response.status.as_u16();
            let body = timeout_at(deadline, response.text()).await.unwrap_or_default();
            match code {
                200..300 => Outcome::Success,
                300..400 => Outcome::Warning(format!("Probe terminated redirects, Response body: {body}")),
                _ => Outcome::Failure(format!("HTTP probe failed with statuscode: {code}")),
            }
        }
        Ok(Err(error)) => Outcome::Failure(error.to_string()),
        Err(_) => Outcome::Failure(format!(
            "Get \"{url}\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
        )),
    }
}

async fn tcp(host: &str, port: u16, limit: Duration) -> Outcome {
    match timeout(limit, http::dial(host, port)).await {
        Ok(Ok(_)) => Outcome::Success,
        Ok(Err(error)) => Outcome::Failure(http::DialError::new(host, port, error).to_string()),
        Err(_) => Outcome::Failure(format!("dial tcp {}: i/o timeout", http::join_host_port(host, port))),
    }
}

async fn grpc(target: &str, service: &str, limit: Duration) -> Outcome {
    let check = async {
        let endpoint = Endpoint::from_shared(format!("http://{target}"));
        let endpoint = match endpoint.and_then(|endpoint| endpoint.user_agent(USER_AGENT.as_str())) {
            Ok(endpoint) => endpoint,
            Err(error) => return Outcome::Failure(error.to_string()),
        };
        // grpc-go retries a refused connection, so upstream reports it as a timeout.
        let Ok(channel) = endpoint.connect().await else { return std::future::pending().await };
        let response = HealthClient::new(channel).check(HealthCheckRequest { service: service.to_owned() }).await;
        Outcome::Failure(match response.map(|response| response.into_inner().status()) {
            Ok(ServingStatus::Serving) => return Outcome::Success,
            Ok(other) => format!("service unhealthy (responded with \"{}\")", other.as_str_name()),
            Err(status) if status.code() == Code::Unimplemented => format!(
                "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {}",
                status.message()
            ),
            Err(status) => format!("error: health rpc probe failed: {}", rpc_text(&status)),
        })
    };
    timeout(limit, check).await.unwrap_or_else(|_| {
        let limit = duration_text(limit);
        Outcome::Failure(format!(
            "timeout: failed to connect service \"{target}\" within {limit}: context deadline exceeded"
        ))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;
    use crate::spec::fixture;

    /// Probes a server that sends `response` and closes. Returns whether the probe passed, and the request's head.
    async fn probe(path: &str, response: &str) -> (bool, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let container = Container::default();
        let action = fixture(json!({"port": port, "path": path, "httpHeaders": [{"name": "Host", "value": ""}]}));
        let serve = async {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            stream.write_all(response.as_bytes()).await.unwrap();
            head
        };
        let (outcome, head) = tokio::join!(http_get(&action, &container, "127.0.0.1", Duration::from_secs(60)), serve);
        (matches!(outcome, Outcome::Success), head)
    }

    #[tokio::test]
    async fn only_the_status_of_a_response_counts() {
        let many = "A: b\r\n".repeat(200);
        for headers in ["Content-Length: 9\r\n", "A: b\r\n c\r\n", "A b: c\r\n", "A : b\r\n", &many] {
            for code in [200, 500] {
                let (passed, _) = probe("/", &format!("HTTP/1.1 {code} X\r\n{headers}\r\nok")).await;
                assert_eq!(passed, code == 200, "{headers}");
            }
        }
    }

    #[tokio::test]
    async fn the_request_is_written_as_upstream_writes_it() {
        for (path, sent) in
            [("a?b=http://c/d", "/a?b=http://c/d"), ("http://localhost:1/a?b", "/a?b"), ("//a", "/"), ("///a", "///a")]
        {
            let (_, head) = probe(path, "HTTP/1.1 200 OK\r\n\r\n").await;
            for part in [&format!("GET {sent} "), "\nConnection: close\r", "\nHost: 127.0.0.1:", "\nUser-Agent: kube-"]
            {
                assert!(head.contains(part), "{head}");
            }
        }
    }
}
