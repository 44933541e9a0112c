//! The node's requests to a server's endpoint for volumes.

use std::{io, ops::Range, sync::Arc, time::Duration};

use api_client::{Client, Error, Selection, body};
use api_types::core::Pod;
use futures::future::BoxFuture;
use host::backoff::Backoff;
use http::{Method, Request};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Bytes;
use restic::{FileKind, Id, MAX_FILE_BYTES, Storage};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};

use super::protocol::{
    File, POLL_TIME, Poll, ReplicaAnswer, ReplicaRequest, Report, Route, TARGET_FULL, Tasks, Versions,
};

/// The limit of a poll or a report.
const CALL_TIMEOUT: Duration = POLL_TIME.saturating_add(Duration::from_secs(30));
/// The limit of a request about a replicated volume, whose I/O may wait for it. The server may have died with the peer.
const DECISION_TIMEOUT: Duration = Duration::from_secs(3);
/// The limit of one attempt to transfer a file. It allows for a slow link.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a transfer is tried again after its first failure. It outlasts the restart of a server.
const RETRY_TIME: Duration = Duration::from_secs(60);
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(8);
/// The uploads share the kubelet's connection. Sixteen that a server does not read, as while its target hangs, would
/// fill that connection's window, and the node could not renew its Lease.
const UPLOADS_MAX: usize = 8;

#[derive(Clone)]
pub struct Server {
    client: Client,
    uploads: Arc<Semaphore>,
}

pub fn is_temporary(error: &Error) -> bool {
    error.code().is_none_or(|code| matches!(code, 408 | 429 | 500..))
}

fn transport(error: impl Into<api_client::BoxError>) -> Error {
    Error::Transport(error.into())
}

impl Server {
    pub fn new(client: Client) -> Self {
        Self { client, uploads: Arc::new(Semaphore::new(UPLOADS_MAX)) }
    }

    pub async fn tasks(&self, poll: &Poll) -> Result<Tasks, Error> {
        self.call(Route::Tasks, poll, CALL_TIMEOUT).await
    }

    pub async fn replicas(&self, known: &Versions) -> Result<Versions, Error> {
        self.call(Route::Replicas, known, CALL_TIMEOUT).await
    }

    pub async fn replica(&self, request: &ReplicaRequest) -> Result<ReplicaAnswer, Error> {
        self.call(Route::Replica, request, DECISION_TIMEOUT).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        route: Route,
        body: &impl Serialize,
        limit: Duration,
    ) -> Result<T, Error> {
        let body = serde_json::to_vec(body).map_err(transport)?;
        let response = self.send(Method::POST, &route.path(), body.into(), limit).await?;
        serde_json::from_slice(&response).map_err(transport)
    }

    pub async fn report(&self, report: &Report) -> Result<(), Error> {
        let report = serde_json::to_vec(report).map_err(transport)?;
        self.send(Method::POST, &Route::Reports.path(), report.into(), CALL_TIMEOUT).await.map(drop)
    }

    pub async fn pods(&self, node: &str, namespace: &str) -> Result<Vec<Pod>, Error> {
        let selection = Selection::all().namespace(namespace).fields(format!("spec.nodeName={node}"));
        timeout(CALL_TIMEOUT, self.client.api::<Pod>().list(&selection)).await.map_err(transport)?
    }

    pub fn repository(&self, volume: &str, id: &str) -> Files {
        Files { server: self.clone(), volume: volume.to_owned(), repository: id.to_owned() }
    }

    async fn send(&self, method: Method, path: &str, content: Bytes, limit: Duration) -> Result<Bytes, Error> {
        let exchange = async {
            let request = Request::builder().method(method).uri(path).body(body(content)).map_err(transport)?;
            let (head, content) = self.client.send(request).await?.into_parts();
            let content = collect(content).await?;
            if head.status.is_success() {
                return Ok(content);
            }
            let status =
                serde_json::from_slice::<schema::Object>(&content).ok().filter(|body| body["kind"] == "Status");
            let text = || format!("{}: {}", head.status, String::from_utf8_lossy(&content).trim());
            Err(Error::from_status(
                head.status.as_u16(),
                status.unwrap_or_else(|| serde_json::json!({"message": text()})),
            ))
        };
        timeout(limit, exchange).await.map_err(transport)?
    }
}

fn collect(content: api_client::Body) -> BoxFuture<'static, Result<Bytes, Error>> {
    let collected = Limited::new(content, MAX_FILE_BYTES).collect();
    Box::pin(futures::FutureExt::map(collected, |all| all.map(|all| all.to_bytes()).map_err(Error::Transport)))
}

/// The files of one repository.
pub struct Files {
    server: Server,
    volume: String,
    repository: String,
}

impl Files {
    fn path(&self, kind: FileKind, id: Option<Id>) -> String {
        let volume = self.volume.clone();
        let repository = self.repository.clone();
        Route::Files { volume, repository, kind: kind.name().to_owned(), id: id.map(|id| id.to_string()) }.path()
    }

    async fn transfer(&self, method: Method, path: String, content: Bytes) -> io::Result<Bytes> {
        let mut first_failure = None;
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            match self.server.send(method.clone(), &path, content.clone(), TRANSFER_TIMEOUT).await {
                Ok(response) => return Ok(response),
                // A server that serves other nodes first is working.
                Err(error) if error.code() == Some(429) => {}
                Err(error) if error.code() == Some(404) => return Err(io::Error::new(io::ErrorKind::NotFound, error)),
                Err(error) if error.code() == Some(TARGET_FULL.as_u16()) => {
                    return Err(io::Error::new(io::ErrorKind::StorageFull, error));
                }
                Err(error) => {
                    if !is_temporary(&error) || first_failure.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIME {
                        return Err(io::Error::other(error));
                    }
                }
            }
            // A delay: nothing announces that the server or its target has recovered.
            sleep(backoff.next_delay()).await;
        }
    }
}

impl Storage for Files {
    fn list(&self, kind: FileKind) -> BoxFuture<'_, io::Result<Vec<(Id, u64)>>> {
        Box::pin(async move {
            let response = self.transfer(Method::GET, self.path(kind, None), Bytes::new()).await?;
            let files: Vec<File> = serde_json::from_slice(&response)?;
            files.into_iter().map(|file| Ok((file.id.parse().map_err(io::Error::other)?, file.size))).collect()
        })
    }

    fn read(&self, kind: FileKind, id: Id, range: Option<Range<u64>>) -> BoxFuture<'_, io::Result<Bytes>> {
        let query = range.map(|range| format!("?offset={}&length={}", range.start, range.end - range.start));
        Box::pin(self.transfer(Method::GET, self.path(kind, Some(id)) + &query.unwrap_or_default(), Bytes::new()))
    }

    fn write(&self, kind: FileKind, id: Id, content: Bytes) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let _turn = self.server.uploads.acquire().await.map_err(io::Error::other)?;
            self.transfer(Method::PUT, self.path(kind, Some(id)), content).await.map(drop)
        })
    }

    fn remove(&self, _: FileKind, _: Id) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { Err(io::Error::new(io::ErrorKind::PermissionDenied, "a node cannot remove backups")) })
    }
}

#[cfg(test)]
pub mod tests {
    use api_client::{Body, BoxError, Service};
    use http::Response;
    use parking_lot::Mutex;

    use super::*;

    /// A server that gives these responses in order, and then repeats the last. Returns the URIs that it gets.
    pub fn fake(responses: Vec<(u16, String)>) -> (Server, Arc<Mutex<Vec<String>>>) {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = requests.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let mut seen = seen.lock();
            let (code, text) = responses[seen.len().min(responses.len() - 1)].clone();
            seen.push(request.uri().to_string());
            std::future::ready(Ok::<_, BoxError>(Response::builder().status(code).body(body(text)).unwrap()))
        });
        (Server::new(Client::over(Service::new(service))), requests)
    }

    #[tokio::test(start_paused = true)]
    async fn the_uploads_of_all_volumes_together_are_limited() {
        let (server, requests) = fake(vec![(429, String::new())]);
        let repositories: Vec<Files> = (0..20).map(|n| server.repository(&format!("pvc-{n}"), "ab")).collect();
        let uploads = repositories.iter().map(|files| files.write(FileKind::Pack, Id::default(), Bytes::new()));
        timeout(RETRY_MIN / 2, futures::future::join_all(uploads)).await.unwrap_err();
        assert_eq!(requests.lock().len(), UPLOADS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_outlasts_a_short_outage_and_only_404_means_missing() {
        let read = async |codes: &[u16]| {
            let (server, requests) = fake(codes.iter().map(|code| (*code, "text".to_owned())).collect());
            let read = server.repository("pvc-1", "ab").read(FileKind::Pack, Id::default(), Some(5..9)).await;
            let expected = format!("/rudder/volumes/v1/repositories/pvc-1/ab/data/{:064}?offset=5&length=4", 0);
            assert!(requests.lock().iter().all(|uri| *uri == expected));
            (read.map_err(|error| (error.kind(), error.to_string().contains("text"))), requests.lock().len())
        };
        assert_eq!(read(&[503, 429, 200]).await, (Ok("text".into()), 3));
        assert_eq!(read(&[404]).await, (Err((io::ErrorKind::NotFound, true)), 1));
        assert_eq!(read(&[409]).await, (Err((io::ErrorKind::StorageFull, true)), 1));
        assert_eq!(read(&[403]).await, (Err((io::ErrorKind::Other, true)), 1));
        assert_eq!(read(&[500]).await, (Err((io::ErrorKind::Other, true)), 13));
    }
}
