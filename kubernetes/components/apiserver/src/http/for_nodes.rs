//! The paths that only nodes may use: the tunnel's, and the embedding program's prefix.

use futures::future::BoxFuture;
use http::{Request, Response};
use tower::{ServiceExt as _, util::BoxCloneSyncService};

use super::{
    body::{Body, BoxError},
    long_running,
    state::Server,
};
use crate::{
    api::{PeerCertificates, Status, User},
    authorization::node::node_name,
};

/// Only a client certificate counts: a token, a front proxy or impersonation can give anyone a node's name.
pub async fn serve(
    server: &Server,
    service: BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let peer = request.extensions().get::<PeerCertificates>().filter(|peer| !peer.0.is_empty());
    let user = peer.and_then(|peer| server.authenticator.certificate_user(peer)).ok_or_else(Status::unauthorized)?;
    if node_name(&user).is_none_or(str::is_empty) {
        return Err(Status::new(403, "Forbidden", "only nodes may use this path"));
    }
    let (mut parts, body) = request.into_parts();
    let charge = long_running::keep_connection(&parts, server.pool.flow_of(&user, ""));
    parts.extensions.insert(User::clone(&user));
    let response: BoxFuture<'static, _> = Box::pin(service.oneshot(Request::from_parts(parts, body)));
    match server.registry.shutting_down.run_until_cancelled(response).await {
        Some(response) => {
            let mut response = response.map_err(|error| Status::internal(&error.to_string()))?;
            if let Some(charge) = charge {
                response.extensions_mut().insert(charge);
            }
            Ok(response)
        }
        None => Err(Status::new(503, "ServiceUnavailable", "this API server is shutting down").retry_after(1)),
    }
}
