//! What nodes may ask of a server. [`node_agent::volumes::protocol`] has the requests. The API server has checked the
//! node's certificate; what the node may do follows from the state of each volume alone.
//!
//! | module | job |
//! |---|---|
//! | [`tasks`] | polls and reports |
//! | [`replicas`] | decides about the copies of replicated volumes |
//! | [`files`] | lists, reads and adds a repository's files |

mod files;
mod replicas;
mod tasks;

use std::{collections::HashMap, sync::Arc, time::Duration};

use api_client::{Body, BoxError, Service, body};
use apiserver::User;
use bytes::Bytes;
use futures::{FutureExt as _, TryStreamExt as _};
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use node_agent::volumes::protocol::Route;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::{
    sync::{OnceCell, Semaphore, watch},
    time::timeout,
};

use crate::server::Server;

/// The size limit for a poll or a report.
const JSON_BYTES_MAX: usize = 128 << 10;
/// How many requests a node may have in flight. Further ones get 429.
const REQUESTS_MAX: usize = 64;
const BODY_TIMEOUT: Duration = Duration::from_secs(300);

pub struct Endpoint {
    server: Arc<Server>,
    nodes: Mutex<HashMap<String, Arc<Node>>>,
    preparations: tasks::Preparations,
    memory: files::Memory,
    replication_key: OnceCell<Vec<u8>>,
}

/// A node that has made a request since the start.
struct Node {
    name: String,
    /// Tells its polls that its tasks may have changed.
    changed: watch::Sender<()>,
    requests: Semaphore,
    /// Its share of [`files::Memory`].
    memory: Arc<Semaphore>,
}

/// An error response. A node repeats its request after 429 and 5xx.
#[derive(Debug)]
struct Refusal(StatusCode, String);

impl From<anyhow::Error> for Refusal {
    fn from(error: anyhow::Error) -> Self {
        Self(StatusCode::SERVICE_UNAVAILABLE, format!("{error:#}"))
    }
}

impl Refusal {
    fn bad_request(why: impl std::fmt::Display) -> Self {
        Self(StatusCode::BAD_REQUEST, why.to_string())
    }
}

impl Endpoint {
    pub fn new(server: Arc<Server>) -> Arc<Self> {
        let (nodes, preparations, memory, replication_key) = Default::default();
        Arc::new(Self { server, nodes, preparations, memory, replication_key })
    }

    pub fn service(self: Arc<Self>) -> Service {
        Service::new(tower::service_fn(move |request: Request<Body>| {
            let endpoint = self.clone();
            async move {
                let answer = endpoint.answer(request).await;
                let (status, bytes) =
                    answer.map_or_else(|Refusal(status, why)| (status, why.into()), |bytes| (StatusCode::OK, bytes));
                Response::builder().status(status).body(body(bytes)).map_err(BoxError::from)
            }
            .boxed()
        }))
    }

    async fn answer(self: &Arc<Self>, request: Request<Body>) -> Result<Bytes, Refusal> {
        let (head, body) = request.into_parts();
        let name = head.extensions.get::<User>().and_then(|user| user.name.strip_prefix("system:node:"));
        let node =
            self.node(name.ok_or_else(|| Refusal(StatusCode::FORBIDDEN, "only nodes may use this path".into()))?);
        let Ok(_request) = node.requests.try_acquire() else {
            return Err(Refusal(StatusCode::TOO_MANY_REQUESTS, "the node has too many requests in flight".into()));
        };
        self.server.volumes.synced().await;
        match (Route::parse(head.uri.path()), &head.method) {
            (Some(Route::Tasks), &Method::POST) => to_json(&self.poll(&node, &from_json(body).await?).await?),
            (Some(Route::Reports), &Method::POST) => {
                self.report(&node.name, &from_json(body).await?).await?;
                Ok(Bytes::new())
            }
            (Some(Route::Replicas), &Method::POST) => {
                to_json(&self.poll_replicas(&node, &from_json(body).await?).await)
            }
            (Some(Route::Replica), &Method::POST) => to_json(&self.decide(&node.name, &from_json(body).await?).await?),
            (Some(Route::Files { volume, repository, kind, id }), &Method::GET | &Method::PUT) => {
                let call = files::Call::parse(&head, &kind, id.as_deref())?;
                self.files(&node, &volume, &repository, call, body).await
            }
            (Some(_), _) => Err(Refusal(StatusCode::METHOD_NOT_ALLOWED, "this path has no such method".into())),
            (None, _) => Err(Refusal::bad_request("there is no such path")),
        }
    }

    fn node(&self, name: &str) -> Arc<Node> {
        let mut nodes = self.nodes.lock();
        let node = nodes.entry(name.to_owned()).or_insert_with(|| {
            Arc::new(Node {
                name: name.to_owned(),
                changed: watch::Sender::new(()),
                requests: Semaphore::new(REQUESTS_MAX),
                memory: Arc::new(Semaphore::new(files::NODE_BYTES)),
            })
        });
        node.clone()
    }

    fn wake(&self, name: &str) {
        if let Some(node) = self.nodes.lock().get(name) {
            node.changed.send_replace(());
        }
    }
}

fn to_json(value: &impl serde::Serialize) -> Result<Bytes, Refusal> {
    Ok(serde_json::to_vec(value).map_err(anyhow::Error::from)?.into())
}

async fn from_json<T: DeserializeOwned>(body: Body) -> Result<T, Refusal> {
    serde_json::from_slice(&read_body(body, JSON_BYTES_MAX).await?).map_err(Refusal::bad_request)
}

async fn read_body(body: Body, limit: usize) -> Result<Vec<u8>, Refusal> {
    let too_large = || Refusal(StatusCode::PAYLOAD_TOO_LARGE, format!("the body has more than {limit} bytes"));
    let announced = usize::try_from(hyper::body::Body::size_hint(&body).lower()).ok().filter(|size| *size <= limit);
    let mut bytes = Vec::with_capacity(announced.ok_or_else(too_large)?);
    let mut chunks = body.into_data_stream();
    let read = async {
        while let Some(chunk) = chunks.try_next().await.map_err(Refusal::bad_request)? {
            if bytes.len() + chunk.len() > limit {
                return Err(too_large());
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(())
    };
    // A node that stops sending gives no event, and would keep its share of the memory.
    let read = timeout(BODY_TIMEOUT, read).await;
    read.map_err(|_| Refusal(StatusCode::SERVICE_UNAVAILABLE, "the body did not arrive in time".into()))??;
    Ok(bytes)
}
