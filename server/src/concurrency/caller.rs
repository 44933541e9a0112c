//! This member's own KV, Watch and Lease services, called within the process in the name of a client.
//!
//! The calls pass by all that a client's own call passes by, with the client's metadata (its token, whether it wants a
//! leader) and what is known of its connection; so a client gets no further through a lock than by itself.

use std::sync::Arc;

use futures::{StreamExt as _, stream::BoxStream};
use proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse, kv_server::Kv as _, lease_server::Lease as _,
    watch_request::RequestUnion,
};
use tonic::{
    Code, Extensions, Request, Status,
    metadata::{KeyRef, MetadataMap},
};

use crate::{embedded::with_decoded_events, kv::KvService, lease::LeaseService, watch::WatchService};

/// The TTL of a lease that the client leaves to the service. (etcd: `concurrency/session.go`.)
const SESSION_TTL_SECONDS: i64 = 60;

pub(super) type WatchResponses = BoxStream<'static, Result<WatchResponse, Status>>;

/// The services, for whichever client.
#[derive(Clone)]
pub struct Local {
    kv: Arc<KvService>,
    watch: Arc<WatchService>,
    lease: Arc<LeaseService>,
}

impl Local {
    pub fn new(kv: Arc<KvService>, watch: Arc<WatchService>, lease: Arc<LeaseService>) -> Local {
        Local { kv, watch, lease }
    }

    /// The services for the client that sent `request`.
    pub(super) fn for_caller<T>(&self, request: Request<T>) -> (Caller, T) {
        let (metadata, extensions, message) = request.into_parts();
        (Caller { services: self.clone(), metadata: passed_on(&metadata), extensions }, message)
    }
}

/// What a client sent, but for what describes the one message that it was sent with.
fn passed_on(metadata: &MetadataMap) -> MetadataMap {
    let mut headers = metadata.clone().into_headers();
    for key in metadata.keys() {
        let name = match key {
            KeyRef::Ascii(key) => key.as_str(),
            KeyRef::Binary(key) => key.as_str(),
        };
        if name.starts_with("grpc-") || name.starts_with("content-") || name == "te" {
            headers.remove(name);
        }
    }
    MetadataMap::from_headers(headers)
}

/// The services in the name of one client.
#[derive(Clone)]
pub(super) struct Caller {
    services: Local,
    metadata: MetadataMap,
    extensions: Extensions,
}

impl Caller {
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.answer(self.services.kv.range(self.request(request)).await)
    }

    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.answer(self.services.kv.txn(self.request(request)).await)
    }

    pub async fn delete_range(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Status> {
        self.answer(self.services.kv.delete_range(self.request(request)).await)
    }

    pub fn watch(&self, create: WatchCreateRequest) -> Result<WatchResponses, Status> {
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // A watch outlives its stream of requests.
        let request = self.request(futures::stream::iter([Ok(create)]).boxed());
        let responses = self.services.watch.watch_embedded(request).map_err(|status| in_etcds_code(&status))?;
        Ok(responses.map(|response| with_decoded_events(response?)).boxed())
    }

    /// The lease that was asked for, or a new one where the client leaves that to the service.
    pub async fn session(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let grant = LeaseGrantRequest { ttl: SESSION_TTL_SECONDS, id: 0 };
        Ok(self.answer(self.services.lease.lease_grant(self.request(grant)).await)?.id)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }

    fn answer<T>(&self, answer: Result<tonic::Response<T>, Status>) -> Result<T, Status> {
        answer.map(tonic::Response::into_inner).map_err(|status| in_etcds_code(&status))
    }
}

/// etcd's own client is between these services and the others, and the code of an error does not pass through it:
/// whatever went wrong has the code of an error that gRPC does not know.
pub(super) fn in_etcds_code(status: &Status) -> Status {
    Status::new(Code::Unknown, status.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clients_token_is_passed_on_and_its_messages_form_is_not() {
        let mut metadata = MetadataMap::new();
        metadata.insert("token", "t".parse().unwrap());
        metadata.insert("hasleader", "true".parse().unwrap());
        metadata.insert("grpcgateway-accept", "*/*".parse().unwrap());
        metadata.insert("grpc-encoding", "gzip".parse().unwrap());
        metadata.insert("content-length", "7".parse().unwrap());
        metadata.insert("te", "trailers".parse().unwrap());
        let passed = passed_on(&metadata).into_headers();
        let mut names: Vec<&str> = passed.keys().map(|name| name.as_str()).collect();
        names.sort();
        assert_eq!(names, ["grpcgateway-accept", "hasleader", "token"]);
    }
}
