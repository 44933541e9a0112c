//! The connection to one API server, which can be closed with all its open requests.

use std::{
    path::Path,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use api_client::{Body, BoxError, Client, ClientConfig, Error};
use http::{Method, Request, Response, header::USER_AGENT};
use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Frame};
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::candidates::Candidate;

/// The name that a discovered server must prove. Its address would prove less: a worker that later gets that address
/// has a serving certificate for it from the same authority.
const SERVER_NAME: &str = "kubernetes.default.svc";
/// The check `etcd-readiness` remains, and makes the same request to the store.
const READY_PATH: &str = "/readyz?exclude=etcd";
const FOLLOW_PATH: &str = "/readyz?exclude=etcd&follow";
const RETRY_AFTER: Duration = Duration::from_millis(500);
const CLOSED: &str = "the node has changed to another API server";

#[derive(Clone)]
pub struct Link {
    server: String,
    client: Client,
    closed: CancellationToken,
}

impl Link {
    /// Reads the kubeconfig, so a new link has the current authority and client certificate.
    pub fn new(kubeconfig: &Path, candidate: Candidate) -> Result<Self, Error> {
        let mut config = ClientConfig::from_kubeconfig(kubeconfig)?;
        if let Candidate::Server(address) = candidate {
            config.server = format!("https://{address}");
            config.tls_server_name = Some(SERVER_NAME.into());
        }
        Ok(Self::over(config.server.clone(), config.connect()?))
    }

    pub fn over(server: String, client: Client) -> Self {
        Self { server, client, closed: CancellationToken::new() }
    }

    pub fn server(&self) -> &str {
        &self.server
    }

    /// Returns `None` unless the server is ready within `limit`.
    pub async fn follow_readiness(&self, limit: Duration) -> Option<Readiness> {
        let request = Request::get(FOLLOW_PATH).body(api_client::body("")).ok()?;
        // A frozen server gives no sign.
        let response = timeout(limit, self.client.send(request)).await.ok()?.ok()?;
        response.status().is_success().then(|| Readiness(response.into_body()))
    }

    pub async fn is_ready_within(&self, limit: Duration) -> bool {
        timeout(limit, self.is_ready()).await.unwrap_or(false)
    }

    /// Returns once the server is ready.
    pub async fn ready(&self) {
        while !self.is_ready().await {
            sleep(RETRY_AFTER).await;
        }
    }

    pub async fn is_ready(&self) -> bool {
        self.client.request_bytes(Method::GET, READY_PATH, None).await.is_ok()
    }

    pub async fn send(self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        // The user agent names the field manager, so the caller's is kept.
        let agent = request.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok());
        let client = self.client.with_user_agent(agent.unwrap_or_default());
        match self.closed.run_until_cancelled(client.send(request)).await.ok_or(CLOSED)? {
            Ok(response) => {
                let closed = Box::pin(self.closed.cancelled_owned());
                Ok(response.map(|body| Body::new(ClosableBody { body, closed })))
            }
            Err(Error::Transport(cause)) => Err(cause),
            Err(error) => Err(error.into()),
        }
    }

    /// Ends all requests and response bodies with an error.
    pub fn close(&self) {
        self.closed.cancel();
    }
}

/// The response in which a server sends a line each second while it is ready.
pub struct Readiness(Body);

impl Readiness {
    /// Reads the response to its end. Returns true if the server has sent nothing for `limit` before that.
    pub async fn falls_silent(mut self, limit: Duration) -> bool {
        loop {
            // Silence is the absence of events.
            match timeout(limit, self.0.frame()).await {
                Ok(Some(Ok(_line))) => {}
                Ok(_) => return false,
                Err(_elapsed) => return true,
            }
        }
    }
}

struct ClosableBody {
    body: Body,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl hyper::body::Body for ClosableBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.closed.as_mut().poll(context).is_ready() {
            return Poll::Ready(Some(Err(CLOSED.into())));
        }
        Pin::new(&mut self.body).poll_frame(context)
    }
}
