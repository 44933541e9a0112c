//! Bodies in and out.

use std::io::Write;

use bytes::{Bytes, BytesMut};
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::Frame;

use crate::Status;

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, BoxError>;
/// A body that is still being made.
pub type Pieces = BoxStream<'static, Result<Bytes, Status>>;

/// What a request may bring.
pub const BODY_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Below this, packing costs more than it saves.
const GZIP_BYTES_MIN: usize = 128 * 1024;

pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// A request's whole body.
pub async fn read(mut body: Body) -> Result<Bytes, Status> {
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Status::bad_request(format!("the body cannot be read: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        if first.len() + all.len() + data.len() > BODY_BYTES_MAX {
            let why = format!("Request entity too large: limit is {BODY_BYTES_MAX}");
            return Err(Status::new(413, "RequestEntityTooLarge", why));
        }
        // Most bodies come in one piece, which is used as it is.
        if first.is_empty() && all.is_empty() {
            first = data;
            continue;
        }
        all.extend_from_slice(&std::mem::take(&mut first));
        all.extend_from_slice(&data);
    }
    Ok(if all.is_empty() { first } else { all.freeze() })
}

pub fn response(code: u16, content_type: &str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full(body));
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let content_type = HeaderValue::from_str(content_type).expect("content types are plain text");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// Like [`response`], packed if it is large and the client wants it so.
pub fn packed(request: &HeaderMap, code: u16, content_type: &str, body: Bytes) -> Response<Body> {
    if body.len() < GZIP_BYTES_MIN || !wants_gzip(request) {
        return response(code, content_type, body);
    }
    long(request, code, content_type, stream::iter([Ok(body)]).boxed())
}

/// Like [`packed`], for a body that is made while it is sent. A failure after its first pieces breaks it off, which
/// clients tell from its end.
pub async fn streamed(request: &HeaderMap, content_type: &str, mut pieces: Pieces) -> Result<Response<Body>, Status> {
    let mut first: Vec<Bytes> = Vec::new();
    while first.iter().map(Bytes::len).sum::<usize>() < GZIP_BYTES_MIN {
        match pieces.try_next().await? {
            Some(piece) => first.push(piece),
            None => return Ok(response(200, content_type, first.concat())),
        }
    }
    Ok(long(request, 200, content_type, stream::iter(first).map(Ok).chain(pieces).boxed()))
}

fn wants_gzip(request: &HeaderMap) -> bool {
    let accepts = request.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok()).unwrap_or("");
    accepts.split(',').any(|name| name.split(';').next().is_some_and(|name| name.trim() == "gzip"))
}

fn long(request: &HeaderMap, code: u16, content_type: &str, mut pieces: Pieces) -> Response<Body> {
    let mut response = response(code, content_type, "");
    if wants_gzip(request) {
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
        pieces = gzip(pieces);
    }
    response.map(|_| StreamBody::new(pieces.map(|piece| Ok::<_, BoxError>(Frame::data(piece?)))).boxed_unsync())
}

fn gzip(pieces: Pieces) -> Pieces {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let packed = pieces.map_ok(Some).chain(stream::iter([Ok(None)])).map_ok(move |piece| {
        let written = match piece {
            Some(piece) => gzip.write_all(&piece),
            None => gzip.try_finish(),
        };
        written.expect("memory takes every write");
        Bytes::from(std::mem::take(gzip.get_mut()))
    });
    packed.try_filter(|piece| std::future::ready(!piece.is_empty())).boxed()
}
