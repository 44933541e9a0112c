//! Compresses the responses that ingress-nginx compresses with `use-gzip`.
//!
//! Each piece of a body is deflated by itself and ends at a byte boundary. So nothing is held back from a stream, and
//! a slow client keeps no compressor, which takes as much memory as all its buffers.

use std::{cell::RefCell, io};

use bytes::Bytes;
use flate2::{Compress, Compression, Crc, FlushCompress};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header::*, request::Parts};

const MIN_LENGTH: u64 = 256;
const TYPES: &str = "text/html text/css text/javascript text/plain text/xml application/javascript \
    application/x-javascript application/json application/xml application/wasm font/otf font/ttf image/x-icon";
/// RFC 1952, without a name or a time.
const HEADER: &[u8] = &[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
const EMPTY_LAST_BLOCK: &[u8] = &[3, 0];

thread_local! {
    static DEFLATE: RefCell<Compress> = RefCell::new(Compress::new(Compression::new(2), false));
}

pub struct Gzip {
    unsent_header: &'static [u8],
    checksum: Crc,
}

impl Gzip {
    /// Changes a response's headers if its body is to be compressed.
    pub(crate) fn negotiate(
        request: &Parts,
        status: StatusCode,
        length: Option<u64>,
        headers: &mut HeaderMap,
    ) -> Option<Self> {
        let type_ = headers.get(CONTENT_TYPE)?.to_str().ok()?.split(';').next()?.trim().to_ascii_lowercase();
        let is_suitable =
            (TYPES.split(' ').any(|it| it == type_) || type_.ends_with("+xml") || type_.ends_with("+json"))
                && !type_.starts_with("application/grpc")
                && matches!(status.as_u16(), 200 | 403 | 404)
                && request.method != Method::HEAD
                && length.is_none_or(|length| length >= MIN_LENGTH)
                && !headers.contains_key(CONTENT_ENCODING)
                && !headers.contains_key(TRAILER)
                && !lists(headers, CACHE_CONTROL, "no-transform");
        if is_suitable && !lists(headers, VARY, "accept-encoding") {
            headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
        }
        if !is_suitable || !lists(&request.headers, ACCEPT_ENCODING, "gzip") {
            return None;
        }
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        headers.remove(CONTENT_LENGTH);
        // A download must not be resumed with bytes of the uncompressed body.
        headers.remove(ACCEPT_RANGES);
        if let Some(tag) = headers.get_mut(ETAG).filter(|tag| !tag.as_bytes().starts_with(b"W/")) {
            *tag = [b"W/", tag.as_bytes()].concat().try_into().expect("a valid value stays valid");
        }
        Some(Self { unsent_header: HEADER, checksum: Crc::new() })
    }

    pub fn compress(&mut self, data: &[u8]) -> io::Result<Bytes> {
        self.checksum.update(data);
        // Deflate takes at most nine bits for a byte.
        let mut output = Vec::with_capacity(data.len() + data.len() / 4 + 64);
        output.extend(std::mem::take(&mut self.unsent_header));
        DEFLATE.with_borrow_mut(|deflate| {
            deflate.reset();
            deflate.compress_vec(data, &mut output, FlushCompress::Sync)
        })?;
        // The budget counts a waiting chunk by its length.
        Ok(Bytes::copy_from_slice(&output))
    }

    pub fn finish(self) -> Bytes {
        let [sum, length] = [self.checksum.sum(), self.checksum.amount()].map(u32::to_le_bytes);
        [self.unsent_header, EMPTY_LAST_BLOCK, &sum, &length].concat().into()
    }
}

/// Whether a header has the word, and not with the weight 0.
fn lists(headers: &HeaderMap, name: HeaderName, word: &str) -> bool {
    headers.get_all(name).iter().flat_map(|value| value.to_str().unwrap_or_default().split(',')).any(|item| {
        let (found, weight) = item.split_once(';').unwrap_or((item, ""));
        found.trim().eq_ignore_ascii_case(word)
            && weight.split_once('=').is_none_or(|it| it.1.trim().parse() != Ok(0.0))
    })
}
