//! Reads and transactions for the program that a member is a part of, without gRPC.

use std::sync::{Arc, Weak};

use prost::Message;
use proto::{
    EtcdError,
    etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse, kv_server::Kv as _},
};
use tonic::{Request, Response, Status};

use crate::{
    guard::answers::Answers,
    kv::KvService,
    origin::Origin,
    rpc_count::{Kind, RpcCount},
};

/// The KV service of a member in this process. Calls are counted in the gRPC metrics, and carry no credentials.
#[derive(Clone)]
pub struct EmbeddedKv {
    /// Weak, so that a handle does not keep the files of a stopped member open.
    service: Weak<KvService>,
    /// All calls count as one connection, which limits the number of large reads at once.
    origin: Arc<Origin>,
    range: Option<Arc<Kind>>,
    txn: Option<Arc<Kind>>,
}

impl EmbeddedKv {
    pub(crate) fn new(service: &Arc<KvService>, count: &RpcCount) -> EmbeddedKv {
        let kind = |path: &str| count.kind(path, &http::HeaderMap::new());
        EmbeddedKv {
            service: Arc::downgrade(service),
            origin: Arc::new(Origin { is_secured: false, certificate: None, answers: Answers::new() }),
            range: kind("/etcdserverpb.KV/Range"),
            txn: kind("/etcdserverpb.KV/Txn"),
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

    /// `KV.Txn`.
    pub async fn txn(&self, request: TxnRequest) -> Result<Response<TxnResponse>, Status> {
        let service = self.service.upgrade().ok_or(EtcdError::Stopped)?;
        counted(self.txn.clone(), request.encoded_len(), service.txn(self.request(request))).await
    }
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
