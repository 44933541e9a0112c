//! The HTTP service that carries requests, its bodies, and the errors of a response that is incomplete or malformed.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use serde_json::Value;
use tower::util::BoxCloneSyncService;

use crate::{BoxError, Error};

pub type Body = UnsyncBoxBody<Bytes, BoxError>;
pub type Service = BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>;

/// A body that is completely in memory.
pub fn body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

pub(crate) fn transport(error: impl Into<BoxError>) -> Error {
    Error::Transport(error.into())
}

pub(crate) fn parse(json: &[u8]) -> Result<Value, Error> {
    schema::codec::parse_json(json).ok_or_else(|| transport("the response is not JSON, or is nested too deeply"))
}
