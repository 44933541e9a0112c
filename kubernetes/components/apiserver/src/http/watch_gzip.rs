//! Compresses a watch list (`WatchListCompression`).
//!
//! Each chunk is a gzip member of its own, as upstream sends it, so an idle watch keeps no compressor. A member's data
//! ends with a sync marker: without it, Go's reader holds the data back until the next member begins.

use std::{io::Write, sync::Arc};

use bytes::Bytes;
use flate2::{Compression, Crc, write::GzEncoder};
use futures::TryStreamExt;
use http::{HeaderValue, Response, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;

use super::body::{Body, BoxError};
use crate::budget::{self, Budget, FlowId, Pool, Purpose};

/// Smaller chunks, such as single events, are only framed. All watchers share an event's encoding, and compressing it
/// for each of them would cost far more than sending it.
const COMPRESSED_BYTES_MIN: u16 = 16 << 10;

/// A gzip header without a name or time.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// An empty stored block.
const SYNC_MARKER: [u8; 5] = [0, 0, 0, 0xff, 0xff];
const FINAL_BLOCK: [u8; 5] = [1, 0, 0, 0xff, 0xff];

/// Compresses the body of a watch. Large chunks are compressed on the flow's share of the pool.
pub fn compress(mut response: Response<Body>, pool: Arc<Pool>, flow: FlowId) -> Response<Body> {
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    response.map(|body| {
        let members = body.into_data_stream().and_then(move |chunk| member(chunk, pool.clone(), flow));
        StreamBody::new(members.map_ok(Frame::data)).boxed_unsync()
    })
}

async fn member(chunk: Bytes, pool: Arc<Pool>, flow: FlowId) -> Result<Bytes, BoxError> {
    if let Some(length) = u16::try_from(chunk.len()).ok().filter(|length| *length < COMPRESSED_BYTES_MIN) {
        return Ok(stored(&chunk, length));
    }
    let work = Box::pin(async move {
        budget::offload_for(chunk.len()).await;
        compressed(&chunk)
    });
    // The future is boxed, so that idle watches need no room for it.
    Ok(Box::pin(Budget::new(&pool, flow, Purpose::Read).run_for_body(work)).await??)
}

fn compressed(chunk: &[u8]) -> std::io::Result<Bytes> {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(chunk)?;
    gzip.flush()?;
    Ok(gzip.finish()?.into())
}

/// A member with one stored block (RFC 1951, 3.2.4). flate2 would set up a whole compressor for it.
fn stored(chunk: &[u8], length: u16) -> Bytes {
    let mut crc = Crc::new();
    crc.update(chunk);
    let block = [&[0][..], &length.to_le_bytes(), &(!length).to_le_bytes()].concat();
    let trailer = [crc.sum().to_le_bytes(), crc.amount().to_le_bytes()].concat();
    [&HEADER[..], &block, chunk, &SYNC_MARKER, &FINAL_BLOCK, &trailer].concat().into()
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[tokio::test]
    async fn each_chunk_is_a_whole_member_whose_data_ends_with_a_sync_marker() {
        let pool = Arc::new(Pool::new(2, 1 << 30));
        let flow = pool.flow_of(&crate::api::User::default(), "");
        let least = usize::from(COMPRESSED_BYTES_MIN);
        for length in [0, 1, 255, 256, least - 1, least, 1 << 16, 1 << 20] {
            let chunk = Bytes::from_iter((0..length).map(|at| (at % 7) as u8));
            let member = member(chunk.clone(), pool.clone(), flow).await.unwrap();
            let mut read = Vec::new();
            flate2::read::GzDecoder::new(&member[..]).read_to_end(&mut read).unwrap();
            assert!(read == chunk, "{length}");
            assert_eq!(member.len() < length, length >= least, "{length}");
            // Only the final block, which is empty, and the trailer of 8 bytes follow the marker.
            let end = &member[member.len() - 17..member.len() - 9];
            assert!(end.windows(4).any(|bytes| bytes == &SYNC_MARKER[1..]), "{length}: {end:?}");
        }
    }
}
