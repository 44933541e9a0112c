//! Reads, transactions and watches for the program that a member is a part of, without gRPC.

use std::sync::{Arc, Weak};

use futures::{StreamExt as _, stream::BoxStream};
use prost::Message;
use proto::{
    EtcdError,
    etcdserverpb::{
        RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchRequest, WatchResponse, kv_server::Kv as _,
    },
    mvccpb, raw,
};
use tonic::{Request, Response, Status};

use crate::{
    guard::answers::Answers,
    kv::KvService,
    origin::Origin,
    rpc_count::{Kind, RpcCount},
    watch::WatchService,
};

/// How full a managed member is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// The current versions of all keys, before compression. It is equal on all members at the same revision.
    pub live_bytes: u64,
    pub quota_bytes: u64,
}

impl Space {
    pub fn is_full(&self) -> bool {
        self.live_bytes >= self.quota_bytes
    }
}

/// The request extension that marks a transaction of [`EmbeddedKv`].
#[derive(Clone, Copy)]
pub(crate) struct Embedded;

/// The KV and Watch services of a member in this process. Calls are counted in the gRPC metrics, and carry no credentials.
#[derive(Clone)]
pub struct EmbeddedKv {
    /// Weak, so that a handle does not keep the files of a stopped member open.
    service: Weak<KvService>,
    watch_service: Weak<WatchService>,
    /// All calls count as one connection, which limits the number of large reads at once.
    origin: Arc<Origin>,
    range: Option<Arc<Kind>>,
    txn: Option<Arc<Kind>>,
    watch: Option<Arc<Kind>>,
}

impl EmbeddedKv {
    pub(crate) fn new(service: &Arc<KvService>, watch_service: &Arc<WatchService>, count: &RpcCount) -> EmbeddedKv {
        let kind = |path: &str| count.kind(path, &http::HeaderMap::new());
        EmbeddedKv {
            service: Arc::downgrade(service),
            watch_service: Arc::downgrade(watch_service),
            origin: Arc::new(Origin { is_secured: false, certificate: None, answers: Answers::new() }),
            range: kind("/etcdserverpb.KV/Range"),
            txn: kind("/etcdserverpb.KV/Txn"),
            watch: kind("/etcdserverpb.Watch/Watch"),
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(self.origin.clone());
        request
    }

    /// `KV.Range`.
    pub async fn range(&self, request: RangeRequest) -> Result<Response<RangeResponse>, Status> {
        let service = self.service.upgrade().ok_or(EtcdError::Stopped)?;
        counted(self.range.clone(), request.encoded_len(), service.range(self.request(request))).await
    }

    /// `KV.Range`, but one with a limit ends early, with `more`, soon after its values have reached `bytes`.
    pub async fn page(&self, request: RangeRequest, bytes: usize) -> Result<Response<RangeResponse>, Status> {
        let service = self.service.upgrade().ok_or(EtcdError::Stopped)?;
        counted(self.range.clone(), request.encoded_len(), service.page(self.request(request), bytes)).await
    }

    /// `KV.Txn`.
    pub async fn txn(&self, request: TxnRequest) -> Result<Response<TxnResponse>, Status> {
        let service = self.service.upgrade().ok_or(EtcdError::Stopped)?;
        let bytes = request.encoded_len();
        let mut request = self.request(request);
        request.extensions_mut().insert(Embedded);
        counted(self.txn.clone(), bytes, service.txn(request)).await
    }

    /// None unless the member runs, is [managed](crate::member::Mode::Managed) and has a quota.
    pub fn space(&self) -> Option<Space> {
        self.service.upgrade()?.space()
    }

    /// `Watch.Watch`.
    pub fn watch(
        &self,
        mut request: Request<BoxStream<'static, Result<WatchRequest, Status>>>,
    ) -> Result<BoxStream<'static, Result<WatchResponse, Status>>, Status> {
        let service = self.watch_service.upgrade().ok_or(EtcdError::Stopped)?;
        request.extensions_mut().insert(self.origin.clone());
        let mut count = self.watch.clone().map(Kind::begin_stream);
        let responses = service.watch_embedded(request).inspect_err(|status| {
            count.iter_mut().for_each(|count| count.see(Err(status)));
        })?;
        let decode = move |response: Result<raw::WatchResponse, Status>| {
            count.iter_mut().for_each(|count| count.see(response.as_ref().map(Message::encoded_len)));
            with_decoded_events(response?)
        };
        Ok(responses.map(decode).boxed())
    }
}

/// Keys and values are not copied: they share the buffer of their event.
pub(crate) fn with_decoded_events(response: raw::WatchResponse) -> Result<WatchResponse, Status> {
    let raw::WatchResponse { header, watch_id, created, canceled, compact_revision, cancel_reason, fragment, events } =
        response;
    let events = events.into_iter().map(mvccpb::Event::decode).collect::<Result<_, _>>();
    let events = events.map_err(|error| Status::internal(error.to_string()))?;
    Ok(WatchResponse { header, watch_id, created, canceled, compact_revision, cancel_reason, fragment, events })
}

async fn counted<T: Message>(
    kind: Option<Arc<Kind>>,
    request_bytes: usize,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<Response<T>, Status> {
    let count = kind.map(|kind| kind.begin_unary(request_bytes));
    let result = call.await;
    if let Some(count) = count {
        count.end(result.as_ref().map(|response| http2::message::PREFIX_BYTES + response.get_ref().encoded_len()));
    }
    result
}
