//! Requests to a URL that is a credential.

use std::time::Duration;

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use http::{Request, Uri};
use http_client::{Client, Settings};
use tokio::time::timeout;
use trust::ServerVerifier;

/// A server that stops waits for a request that is under way, and gives all its components 15 s.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct Receiver {
    /// What errors call it.
    name: &'static str,
    url: Uri,
    client: Client,
}

impl Receiver {
    pub fn new(name: &'static str, url: Uri) -> Self {
        let tls = ServerVerifier::new(trust::system_roots()).into_client().with_no_client_auth();
        // Over HTTP/2, the client may repeat a request that has arrived.
        Self { name, url, client: Client::new(Settings { http2: false, ..Settings::new(tls) }) }
    }

    /// Errors reach the log and the Node, so they have no part of the URL, and not the response, which may quote it.
    pub async fn send(&self, mut request: Request<Bytes>) -> anyhow::Result<()> {
        let name = self.name;
        *request.uri_mut() = self.url.clone();
        // A redirect is not followed: most turn a POST into a GET, whose success means nothing.
        let response = timeout(TIMEOUT, self.client.round_trip(request)).await;
        let response = response.map_err(|_| anyhow!("{name} does not answer within {TIMEOUT:?}"))?;
        let (host, _) = http_client::host_and_port(&self.url);
        let response =
            response.map_err(|error| anyhow!("{name} is not reached: {}", error.to_string().replace(host, "***")))?;
        ensure!(response.status().is_success(), "{name} answers {}", response.status());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
        net::TcpListener,
    };

    use super::*;

    /// Without a `response`, the server reads the request and stays silent.
    async fn outcome(response: Option<&str>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://me:hunter2@{}/hooks/hunter2", listener.local_addr().unwrap());
        let receiver = Receiver::new("it", url.parse().unwrap());
        let serve = async {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
            match response {
                Some(response) => lines.get_mut().write_all(response.as_bytes()).await.unwrap(),
                None => tokio::time::pause(),
            }
            lines
        };
        let (sent, _connection) = tokio::join!(receiver.send(Request::default()), serve);
        sent.map_or_else(|error| format!("{error:#}"), |()| "accepted".to_owned())
    }

    #[tokio::test]
    async fn only_a_success_counts_and_no_error_has_the_url() {
        assert_eq!(outcome(Some("HTTP/1.1 204 No Content\r\n\r\n")).await, "accepted");
        let missing = "HTTP/1.1 404 /hooks/hunter2\r\nContent-Length: 14\r\n\r\n/hooks/hunter2";
        assert_eq!(outcome(Some(missing)).await, "it answers 404 Not Found");
        let moved = "HTTP/1.1 302 Found\r\nLocation: /login?next=hunter2\r\nContent-Length: 0\r\n\r\n";
        assert_eq!(outcome(Some(moved)).await, "it answers 302 Found");
        let garbled = outcome(Some("hunter2\r\n\r\n")).await;
        assert!(garbled.starts_with("it is not reached: "), "{garbled}");
        assert!(!garbled.contains("hunter2"), "{garbled}");
    }

    #[tokio::test]
    async fn a_silent_receiver_is_given_up() {
        assert_eq!(outcome(None).await, "it does not answer within 10s");
    }
}
