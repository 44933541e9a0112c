//! Reads the body of a response.

use std::io::Read as _;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use http::{Response, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;

use crate::Error;

/// Reads a whole body, and decodes it if its `Content-Encoding` is gzip.
///
/// # Errors
/// If the body is incomplete or damaged, or has more than `bytes_max` bytes before or after decoding.
pub async fn read_body(response: Response<Incoming>, bytes_max: usize) -> Result<Response<Bytes>, Error> {
    let (mut head, mut body) = response.into_parts();
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        if bytes.len() > bytes_max {
            return Err(Error::TooLarge(bytes_max));
        }
    }
    let encoding = head.headers.get(header::CONTENT_ENCODING);
    if encoding.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"gzip")) && !bytes.is_empty() {
        bytes = decode(&bytes, bytes_max)?;
        head.headers.remove(header::CONTENT_ENCODING);
        head.headers.remove(header::CONTENT_LENGTH);
    }
    Ok(Response::from_parts(head, bytes.into()))
}

fn decode(gzip: &[u8], bytes_max: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    MultiGzDecoder::new(gzip).take(bytes_max as u64 + 1).read_to_end(&mut bytes).map_err(Error::Gzip)?;
    if bytes.len() > bytes_max { Err(Error::TooLarge(bytes_max)) } else { Ok(bytes) }
}
