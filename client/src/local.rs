//! A member in the client's own process, whose reads, transactions and watches need no connection.

use std::{fmt::Debug, pin::Pin, sync::Arc};

use proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchRequest, WatchResponse};
use tokio_stream::Stream;
use tonic::{Request, Response, Status};

use crate::Client;

/// The result of a [`LocalKv`] call.
pub type LocalCall<'a, T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send + 'a>>;

/// The messages of a [`LocalWatch`] call.
pub type LocalStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The two frequent calls of etcd's KV service, with the same results and errors as over gRPC.
pub trait LocalKv: Debug + Send + Sync {
    /// `KV.Range`.
    fn range(&self, request: RangeRequest) -> LocalCall<'_, RangeResponse>;
    /// `KV.Txn`.
    fn txn(&self, request: TxnRequest) -> LocalCall<'_, TxnResponse>;
}

/// etcd's Watch service, with the same responses and errors as over gRPC.
pub trait LocalWatch: Debug + Send + Sync {
    /// `Watch.Watch`.
    fn watch(&self, request: Request<LocalStream<WatchRequest>>) -> Result<LocalStream<WatchResponse>, Status>;
}

impl Client {
    /// The same client, but [`Client::get`] and [`Client::txn`] call `local`, which must be the member at the client's
    /// only endpoint. Timeouts and retries are unchanged. These calls carry no credentials.
    pub fn with_local_kv(mut self, local: Arc<dyn LocalKv>) -> Client {
        self.local = Some(local);
        self
    }

    /// Like [`Client::with_local_kv`], for [`Client::watch`]. Each watch has a stream of its own.
    pub fn with_local_watch(mut self, local: Arc<dyn LocalWatch>) -> Client {
        self.local_watch = Some(local);
        self
    }
}
