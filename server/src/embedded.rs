//! Reads and transactions for the program that a member is a part of, without gRPC.

use std::sync::{Arc, Weak};

use prost::Message;
use proto::{
    EtcdError,
    etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse, kv_server::Kv as _},
};
use tonic::{Request, Response, Status};

use crate::{
    kv::KvService,
    rpc_count::{Kind, RpcCount},
};

/// The KV service of a member in this process. Calls are counted in the gRPC metrics, and carry no credentials.
#[derive(Clone)]
pub struct EmbeddedKv {
    /// Weak, so that a handle does not keep the files of a stopped member open.
    service: Weak<KvService>,
    range: Option<Arc<Kind>>,
    txn: Option<Arc<Kind>>,
}

impl EmbeddedKv {
    pub(crate) fn new(service: &Arc<KvService>, count: &RpcCount) -> EmbeddedKv {
        let kind = |path: &str| count.kind(path, &http::HeaderMap::new());
        EmbeddedKv {
            service: Arc::downgrade(service),
            range: kind("/etcdserverpb.KV/Range"),
            txn: kind("/etcdserverpb.KV/Txn"),
        }
    }

    /// `KV.Range`.
    pub async fn range(&self, request: RangeRequest) -> Result<Response<RangeResponse>, Status> {
        let service = self.service.upgrade().ok_or(EtcdError::Stopped)?;
        counted(self.range.clone(), request.encoded_len(), service.range(Request::new(request))).await
    }

    /// `KV.Txn`.
    pub async fn txn(&self, request: TxnRequest) -> Result<Response<TxnResponse>, Status> {
        let service = self.service.upgrade().ok_or(EtcdError::Stopped)?;
        counted(self.txn.clone(), request.encoded_len(), service.txn(Request::new(request))).await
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
