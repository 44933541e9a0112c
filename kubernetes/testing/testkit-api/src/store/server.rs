//! Serves the store as gRPC over connections in memory, so that the API server uses its real store client.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use client::{
    EtcdError,
    mvccpb::Event,
    pb::{self, watch_request::RequestUnion},
};
use h2::{RecvStream, SendStream, server::SendResponse};
use http::{HeaderMap, HeaderValue, Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message;
use tokio::{io::DuplexStream, sync::watch, task::JoinSet, time::sleep};
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};

use super::{Store, changed};

const BUFFER_BYTES: usize = 1 << 20;
/// The length of the prefix of a gRPC message: a flag and the message's length.
const PREFIX_BYTES: usize = 5;
/// The watch id of a progress notification for all watchers of a stream.
const ALL_WATCHERS: i64 = -1;

/// Holds a store, and may disturb the calls to it.
pub trait Backend: Clone + Send + Sync + 'static {
    fn store(&self) -> &Mutex<Store>;

    /// Changes after each [`Self::write`].
    fn revisions(&self) -> watch::Receiver<i64>;

    fn write<T>(&self, write: impl FnOnce(&mut Store) -> T) -> T;

    /// Gets the token that breaks a new connection.
    fn connected(&self, _disconnect: CancellationToken) {}

    fn request_delay(&self) -> Option<Duration> {
        None
    }

    fn watch_delay(&self) -> Option<Duration> {
        None
    }
}

/// The channel of one API server process. After `crashed`, it never connects again.
pub fn channel(backend: impl Backend, crashed: CancellationToken) -> Channel {
    let connector = tower::service_fn(move |_| {
        let backend = backend.clone();
        let crashed = crashed.clone();
        async move {
            if crashed.is_cancelled() {
                std::future::pending::<()>().await;
            }
            let (client, server) = tokio::io::duplex(BUFFER_BYTES);
            let disconnected = crashed.child_token();
            backend.connected(disconnected.clone());
            tokio::spawn(disconnected.run_until_cancelled_owned(serve(backend, server)));
            Ok::<_, std::io::Error>(TokioIo::new(client))
        }
    });
    Endpoint::from_static("http://store").connect_with_connector_lazy(connector)
}

async fn serve(backend: impl Backend, stream: DuplexStream) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(stream).await?;
    let mut calls = JoinSet::new();
    while let Some((request, respond)) = connection.accept().await.transpose()? {
        while calls.try_join_next().is_some() {}
        calls.spawn(call(backend.clone(), request, respond));
    }
    Ok(())
}

/// The two directions of a call.
struct Call {
    requests: RecvStream,
    received: BytesMut,
    responses: SendStream<Bytes>,
}

impl Call {
    /// `None` when the client has gone. This method is cancel safe.
    async fn receive(&mut self) -> Option<Bytes> {
        loop {
            if let Some(mut length) = self.received.get(1..PREFIX_BYTES) {
                let end = PREFIX_BYTES + length.get_u32() as usize;
                if self.received.len() >= end {
                    return Some(self.received.split_to(end).freeze().slice(PREFIX_BYTES..));
                }
            }
            let data = self.requests.data().await?.ok()?;
            self.requests.flow_control().release_capacity(data.len()).ok()?;
            self.received.extend_from_slice(&data);
        }
    }

    fn send(&mut self, message: &[u8]) -> Option<()> {
        let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.len());
        framed.put_u8(0);
        framed.put_u32(message.len() as u32);
        framed.put_slice(message);
        self.responses.send_data(framed.freeze(), false).ok()
    }
}

async fn call(backend: impl Backend, request: Request<RecvStream>, mut respond: SendResponse<Bytes>) -> Option<()> {
    let (parts, requests) = request.into_parts();
    let head = Response::builder().header("content-type", "application/grpc").body(()).ok()?;
    let mut call = Call { requests, received: BytesMut::new(), responses: respond.send_response(head, false).ok()? };
    let method = parts.uri.path().trim_start_matches("/etcdserverpb.");
    if method == "Watch/Watch" {
        return watch(backend, call).await;
    }
    let request = call.receive().await?;
    if let Some(delay) = backend.request_delay() {
        sleep(delay).await;
    }
    let mut trailers = HeaderMap::new();
    match unary(backend, method, request) {
        Ok(response) => {
            call.send(&response)?;
            trailers.insert("grpc-status", HeaderValue::from(0));
        }
        Err(error) => tonic::Status::from(error).add_header(&mut trailers).ok()?,
    }
    call.responses.send_trailers(trailers).ok()
}

fn decode<M: Message + Default>(request: Bytes) -> M {
    M::decode(request).expect("the client sends valid messages")
}

fn unary(backend: impl Backend, method: &str, request: Bytes) -> Result<Vec<u8>, EtcdError> {
    let header = backend.store().lock().header();
    Ok(match method {
        "KV/Range" => backend.store().lock().range(&decode(request))?.encode_to_vec(),
        "KV/Txn" => backend.write(|store| store.txn(decode(request)))?.encode_to_vec(),
        "KV/Compact" => {
            let revision = decode::<pb::CompactionRequest>(request).revision;
            let mut store = backend.store().lock();
            if revision <= store.compacted {
                return Err(EtcdError::Compacted);
            }
            store.compacted = revision;
            pb::CompactionResponse { header }.encode_to_vec()
        }
        "Lease/LeaseGrant" => {
            let id = rand::random_range(1..i64::MAX);
            let ttl = decode::<pb::LeaseGrantRequest>(request).ttl;
            pb::LeaseGrantResponse { header, id, ttl, ..Default::default() }.encode_to_vec()
        }
        "Maintenance/Status" => {
            pb::StatusResponse { header, version: "3.6.0".into(), leader: 1, ..Default::default() }.encode_to_vec()
        }
        _ => panic!("the store in memory does not serve {method}"),
    })
}

/// The response with those of `events` that a watcher wants, if there are any.
fn events_for(watcher: &pb::WatchCreateRequest, events: &[Event], store: &Store) -> Option<pb::WatchResponse> {
    let is_wanted = |event: &&Event| {
        let kv = changed(event);
        let is_in_range = match &watcher.range_end[..] {
            [] => kv.key == watcher.key,
            end => kv.key >= watcher.key && (end == [0] || &kv.key[..] < end),
        };
        is_in_range && kv.mod_revision >= watcher.start_revision
    };
    let events: Vec<Event> = events.iter().filter(is_wanted).cloned().collect();
    let is_empty = events.is_empty();
    (!is_empty).then(|| pb::WatchResponse { events, ..response(watcher.watch_id, store) })
}

fn response(watch_id: i64, store: &Store) -> pb::WatchResponse {
    pb::WatchResponse { header: store.header(), watch_id, ..Default::default() }
}

async fn watch(backend: impl Backend, mut call: Call) -> Option<()> {
    let mut watchers = Vec::<pb::WatchCreateRequest>::new();
    let mut revisions = backend.revisions();
    // All watchers have the log up to here.
    let mut sent = backend.store().lock().log.len();
    loop {
        let request = tokio::select! {
            request = call.receive() => decode::<pb::WatchRequest>(request?).request_union,
            _ = revisions.changed() => None,
        };
        if let Some(left) = backend.watch_delay() {
            sleep(left).await;
        }
        let store = backend.store().lock();
        let new = store.log.get(sent..)?;
        let mut responses: Vec<_> = watchers.iter().filter_map(|watcher| events_for(watcher, new, &store)).collect();
        sent = store.log.len();
        match request {
            Some(RequestUnion::CreateRequest(watcher)) => {
                let id = watcher.watch_id;
                responses.push(pb::WatchResponse { created: true, ..response(id, &store) });
                if (1..store.compacted).contains(&watcher.start_revision) {
                    let compact_revision = store.compacted;
                    responses.push(pb::WatchResponse { canceled: true, compact_revision, ..response(id, &store) });
                } else {
                    if watcher.start_revision > 0 {
                        let from = store.log.partition_point(|old| changed(old).mod_revision < watcher.start_revision);
                        responses.extend(events_for(&watcher, &store.log[from..], &store));
                    }
                    watchers.push(watcher);
                }
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                watchers.retain(|watcher| watcher.watch_id != cancel.watch_id);
                responses.push(pb::WatchResponse { canceled: true, ..response(cancel.watch_id, &store) });
            }
            Some(RequestUnion::ProgressRequest(_)) => responses.push(response(ALL_WATCHERS, &store)),
            None => {}
        }
        drop(store);
        responses.iter().try_for_each(|response| call.send(&response.encode_to_vec()))?;
    }
}
