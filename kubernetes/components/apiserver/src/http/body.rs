//! Request and response bodies: size limit, streaming and gzip compression.

use std::{io::Write, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Body as _, Frame};
use tokio::time::{Instant, timeout_at};

use crate::{
    api::Status,
    budget::{self, Budget},
};

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, BoxError>;
/// A body that is generated in chunks.
pub type Chunks = BoxStream<'static, Result<Bytes, Status>>;

/// The size limit for request bodies.
pub const BODY_BYTES_MAX: usize = 3 * 1024 * 1024;
/// How long a request keeps its seat while its body arrives.
const SEATED_READ_MAX: Duration = Duration::from_secs(1);
/// Below this size, compression costs more than it saves.
const GZIP_BYTES_MIN: usize = 128 * 1024;
/// So many pieces of this size tell whether a body is worth compressing.
const SAMPLES: usize = 8;
const SAMPLE_BYTES: usize = 4 << 10;

pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// From `late` on, the request counts as costly, so that it gives up its seat.
async fn next_frame(body: &mut Body, late: Instant) -> Option<Result<Frame<Bytes>, BoxError>> {
    // A stall is the absence of events.
    if let Ok(frame) = timeout_at(late, body.frame()).await {
        return frame;
    }
    budget::offload().await;
    body.frame().await
}

/// The most that [`read`] keeps of a body.
pub fn length_max(body: &Body) -> usize {
    body.size_hint().upper().map_or(BODY_BYTES_MAX, |length| length.min(BODY_BYTES_MAX as u64) as usize)
}

/// Reads a whole request body.
pub async fn read(mut body: Body) -> Result<Bytes, Status> {
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    let announced = body.size_hint().lower().min(BODY_BYTES_MAX as u64) as usize;
    let late = Instant::now() + SEATED_READ_MAX;
    while let Some(frame) = next_frame(&mut body, late).await {
        let frame = frame.map_err(|error| Status::bad_request(format!("the body cannot be read: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        if first.len() + all.len() + data.len() > BODY_BYTES_MAX {
            return Err(budget::too_large(&format!("limit is {BODY_BYTES_MAX}")));
        }
        // Most bodies arrive in one frame, which is used without copying.
        if first.is_empty() && all.is_empty() {
            first = data;
            continue;
        }
        all.reserve(announced.saturating_sub(all.len()));
        all.extend_from_slice(&std::mem::take(&mut first));
        all.extend_from_slice(&data);
    }
    Ok(if all.is_empty() { first } else { all.freeze() })
}

/// Generates a response body within a budget.
pub fn within(budget: Arc<Budget>, body: Body) -> Body {
    let frames = stream::try_unfold((budget, body), |(budget, mut body)| async move {
        let next = async move { (body.frame().await, body) };
        let (frame, body) = budget.clone().run_for_body(Box::pin(next)).await?;
        Ok::<_, BoxError>(frame.transpose()?.map(|frame| (frame, (budget, body))))
    });
    StreamBody::new(frames).boxed_unsync()
}

pub fn response(code: u16, content_type: &str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full(body));
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let content_type = HeaderValue::from_str(content_type).expect("content types are plain text");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// Like [`response`], but compresses a large body if the client accepts gzip.
pub fn packed(request: &HeaderMap, code: u16, content_type: &str, body: Bytes) -> Response<Body> {
    if body.len() < GZIP_BYTES_MIN || !wants_gzip(request) || !is_compressible(&body) {
        return response(code, content_type, body);
    }
    chunked(true, code, content_type, stream::iter([Ok(body)]).boxed())
}

/// Like [`packed`], for a body that is generated while it is sent. An error after the first chunks aborts the response,
/// which clients can distinguish from a normal end.
pub async fn streamed(request: &HeaderMap, content_type: &str, mut chunks: Chunks) -> Result<Response<Body>, Status> {
    let mut first: Vec<Bytes> = Vec::new();
    while first.iter().map(Bytes::len).sum::<usize>() < GZIP_BYTES_MIN {
        match chunks.try_next().await? {
            Some(chunk) => first.push(chunk),
            None => return Ok(response(200, content_type, first.concat())),
        }
    }
    let longest = first.iter().max_by_key(|chunk| chunk.len());
    let is_gzip = wants_gzip(request) && longest.is_some_and(|chunk| is_compressible(chunk));
    Ok(chunked(is_gzip, 200, content_type, stream::iter(first).map(Ok).chain(chunks).boxed()))
}

pub fn wants_gzip(request: &HeaderMap) -> bool {
    let accepts = request.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok()).unwrap_or("");
    accepts.split(',').any(|name| name.split(';').next().is_some_and(|name| name.trim() == "gzip"))
}

/// Like LZ4, the fast level of gzip gains only from repetitions. Keys and archives, such as Helm's releases, have none.
fn is_compressible(text: &[u8]) -> bool {
    let parts = text.chunks(text.len().div_ceil(SAMPLES).max(SAMPLE_BYTES));
    let sample = parts.map(|part| &part[..part.len().min(SAMPLE_BYTES)]).collect::<Vec<&[u8]>>().concat();
    sample.len() < SAMPLE_BYTES || lz4_flex::compress_prepend_size(&sample).len() < sample.len() / 10 * 9
}

fn chunked(is_gzip: bool, code: u16, content_type: &str, mut chunks: Chunks) -> Response<Body> {
    let mut response = response(code, content_type, "");
    if is_gzip {
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
        chunks = gzip(chunks);
    }
    // Each would be an empty HTTP/2 frame, of which some clients allow only a few on a connection.
    let chunks = chunks.try_filter(|chunk| std::future::ready(!chunk.is_empty()));
    response.map(|_| StreamBody::new(chunks.map(|chunk| Ok::<_, BoxError>(Frame::data(chunk?)))).boxed_unsync())
}

fn gzip(chunks: Chunks) -> Chunks {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let chunks = chunks.and_then(|chunk| async move {
        budget::offload_for(chunk.len()).await;
        Ok(chunk)
    });
    let packed = chunks.map_ok(Some).chain(stream::iter([Ok(None)])).map_ok(move |chunk| {
        let written = match chunk {
            Some(chunk) => gzip.write_all(&chunk),
            None => gzip.try_finish(),
        };
        written.expect("writing to a Vec cannot fail");
        Bytes::from(std::mem::take(gzip.get_mut()))
    });
    packed.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_body_with_repetitions_is_compressed() {
        let request = HeaderMap::from_iter([(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"))]);
        let noise: Vec<u8> = (0..GZIP_BYTES_MIN).map(|_| rand::random_range(b'0'..b'p')).collect();
        let mixed = [noise.clone(), vec![b'a'; GZIP_BYTES_MIN]].concat();
        for (body, is_gzip) in [(Bytes::from(noise), false), (Bytes::from(mixed), true)] {
            let whole = packed(&request, 200, "text/plain", body.clone());
            assert_eq!(whole.headers().contains_key(header::CONTENT_ENCODING), is_gzip);
            let chunks = stream::iter([Ok(Bytes::from_static(b"[")), Ok(body)]).boxed();
            let parts = streamed(&request, "text/plain", chunks).await.unwrap();
            assert_eq!(parts.headers().contains_key(header::CONTENT_ENCODING), is_gzip);
        }
    }

    #[tokio::test]
    async fn empty_chunks_are_not_sent() {
        let chunks = stream::iter([GZIP_BYTES_MIN, 0, 1, 0]).map(|length| Ok(Bytes::from(vec![0; length])));
        let body = streamed(&HeaderMap::new(), "text/plain", chunks.boxed()).await.unwrap().into_body();
        let lengths: Vec<usize> = body.into_data_stream().map_ok(|chunk| chunk.len()).try_collect().await.unwrap();
        assert_eq!(lengths, [GZIP_BYTES_MIN, 1]);
    }
}
