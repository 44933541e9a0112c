//! gRPC errors in the form that upstream's events and container statuses show.

use tonic::{Code, Status};

#[derive(Debug, thiserror::Error)]
#[error("{}", rpc_text(.0))]
pub struct RpcError(#[from] pub Status);

/// Formats a status as grpc-go does.
pub fn rpc_text(status: &Status) -> String {
    let code = match status.code() {
        Code::Cancelled => "Canceled".to_owned(),
        Code::Ok => "OK".to_owned(),
        code => format!("{code:?}"),
    };
    format!("rpc error: code = {code} desc = {}", status.message())
}
