//! A path of the kubelet's server that the embedding program handles.

use std::sync::Arc;

use http::{Method, Request, StatusCode};

use super::auth::Peer;

/// Handles `POST` requests of one user, identified by a client certificate. The API server is not asked, so they work
/// while it is unreachable.
#[derive(Clone)]
pub struct Extension {
    prefix: &'static str,
    user: &'static str,
    handle: Arc<dyn Fn(&str) -> Reply + Send + Sync>,
}

/// The status and the text of a response.
type Reply = (StatusCode, &'static str);

impl Extension {
    /// `handle` gets the rest of a path that begins with `prefix`.
    pub fn new(
        prefix: &'static str,
        user: &'static str,
        handle: impl Fn(&str) -> Reply + Send + Sync + 'static,
    ) -> Self {
        Self { prefix, user, handle: Arc::new(handle) }
    }

    /// Returns `None` for any other request or user.
    pub(super) fn respond<B>(&self, peer: Option<&Peer>, request: &Request<B>) -> Option<Reply> {
        let rest = request.uri().path().strip_prefix(self.prefix)?;
        (request.method() == Method::POST && peer?.is(self.user)).then(|| (self.handle)(rest))
    }
}
