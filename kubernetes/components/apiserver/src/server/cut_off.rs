//! Sends the clients of a server that is cut off from the store's majority to other servers.
//!
//! In-process clients have no other server, so their requests wait for the store as usual.

use std::sync::Arc;

use http::{Request, Response};
use tokio_util::sync::CancellationToken;

use crate::{
    api::Status,
    http::{self as handlers, body::Body, negotiate::Negotiated, refusal, state::Server},
};

const CAUSE: &str = "this API server cannot reach a majority of the store's members";

/// Handles a request from the network. `close` closes its connection, so that the next one can go to another server.
pub async fn answer(server: Arc<Server>, request: Request<Body>, close: CancellationToken) -> Response<Body> {
    let path = request.uri().path();
    let is_for_nodes = server.mounted_for_nodes.get().is_some_and(|(prefix, _)| path.starts_with(prefix));
    // Health checks and metrics are about this very server.
    if !is_for_nodes && !matches!(path.trim_start_matches('/').split('/').next(), Some("api" | "apis")) {
        return handlers::answer(server, request).await;
    }
    let presence = &server.registry.presence;
    let status = if presence.is_cut_off() {
        Status::new(503, "ServiceUnavailable", CAUSE).retry_after(1)
    } else {
        tokio::select! {
            biased;
            response = handlers::answer(server.clone(), request) => return response,
            // A write may still be committed. With `Retry-After`, client-go would send it again by itself.
            () = presence.cut_off() => Status::timeout(CAUSE, 0),
        }
    };
    close.cancel();
    refusal(&status, &Negotiated::json())
}
