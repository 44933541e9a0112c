//! Cuts off the output in an `ExecSync` response while it arrives. A command can print 16 MiB, and any number of probes
//! and hooks run at once. None of them waits for another, as it would with a limit on their number.

use bytes::{Buf, BufMut, Bytes};
use futures::stream;
use http::Response;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use prost::encoding::{decode_varint, encode_varint};
use tonic::{Status, body::Body};

/// gRPC's prefix of a message: whether it is compressed, and its length.
const PREFIX: usize = 5;
/// The message has three fields. This only bounds a response that is not what CRI defines.
const FIELDS_MAX: usize = 16;

/// Keeps the first `bytes_max` bytes of standard output, and as many of standard error.
pub fn cut_off(response: Response<Body>, bytes_max: usize) -> Response<Body> {
    response.map(|body| {
        let frames = stream::unfold((body, Cutter::new(bytes_max)), |(mut body, mut cutter)| async move {
            let frame = loop {
                match body.frame().await?.map(Frame::into_data) {
                    Ok(Ok(data)) => {
                        if let Some(message) = cutter.push(data).transpose() {
                            break message.map(Frame::data);
                        }
                    }
                    Ok(Err(trailers)) => break Ok(trailers),
                    Err(status) => break Err(status),
                }
            };
            Some((frame, (body, cutter)))
        });
        Body::new(StreamBody::new(futures::StreamExt::fuse(frames)))
    })
}

#[derive(Default)]
struct Cutter {
    bytes_max: usize,
    /// The bytes of the message that are still to come. `None` before the end of its prefix.
    left: Option<usize>,
    /// The part of the prefix, or of a field's key and length, that has arrived.
    head: Vec<u8>,
    /// The rest of the current field: first `keep` bytes, then `skip`.
    keep: usize,
    skip: usize,
    fields: usize,
    kept: Vec<u8>,
}

impl Cutter {
    fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Returns the shortened message with its prefix once the last byte has arrived. A call has only one.
    fn push(&mut self, mut data: Bytes) -> Result<Option<Bytes>, Status> {
        let malformed = || Status::internal("the runtime's response to ExecSync is malformed");
        while !data.is_empty() {
            let Some(left) = self.left else {
                self.head.push(data.get_u8());
                if let [0, a, b, c, d] = self.head[..] {
                    self.left = Some(u32::from_be_bytes([a, b, c, d]) as usize);
                    self.head.clear();
                } else if self.head.len() >= PREFIX {
                    return Err(malformed());
                }
                continue;
            };
            let taken = self.take(&mut data).ok_or_else(malformed)?;
            self.left = Some(left.checked_sub(taken).ok_or_else(malformed)?);
        }
        if self.left != Some(0) {
            return Ok(None);
        }
        if !self.head.is_empty() {
            return Err(malformed());
        }
        let mut message = vec![0_u8];
        message.put_u32(self.kept.len() as u32);
        message.append(&mut self.kept);
        self.left = None;
        Ok(Some(message.into()))
    }

    /// Takes some bytes of a field, and returns how many. `data` must not be empty.
    fn take(&mut self, data: &mut Bytes) -> Option<usize> {
        let kept = self.keep.min(data.len());
        let skipped = self.skip.min(data.len());
        if kept > 0 {
            self.kept.extend_from_slice(&data.split_to(kept));
            self.keep -= kept;
            return Some(kept);
        }
        if skipped > 0 {
            data.advance(skipped);
            self.skip -= skipped;
            return Some(skipped);
        }
        // A field begins with two varints of at most ten bytes: its key, and its value or length.
        self.head.push(data.get_u8());
        if self.head.iter().filter(|byte| **byte < 0x80).count() < 2 {
            return (self.head.len() < 20).then_some(1);
        }
        let mut head = self.head.as_slice();
        let key = decode_varint(&mut head).ok()?;
        let mut value = decode_varint(&mut head).ok()?;
        match key & 7 {
            0 => {}
            2 => {
                let length = usize::try_from(value).ok()?;
                self.keep = length.min(self.bytes_max);
                self.skip = length - self.keep;
                value = self.keep as u64;
            }
            _ => return None,
        }
        encode_varint(key, &mut self.kept);
        encode_varint(value, &mut self.kept);
        self.head.clear();
        self.fields += 1;
        (self.fields <= FIELDS_MAX).then_some(1)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use prost::Message;

    use super::*;
    use crate::runtime::cri::ExecSyncResponse;

    fn encoded(stdout: usize, stderr: usize, exit_code: i32) -> Vec<u8> {
        let text = |length: usize| (0..length).map(|index| index as u8).collect::<Vec<u8>>();
        let message = ExecSyncResponse { stdout: text(stdout), stderr: text(stderr), exit_code }.encode_to_vec();
        [&[0][..], &(message.len() as u32).to_be_bytes()[..], &message[..]].concat()
    }

    #[tokio::test]
    async fn output_is_cut_off_wherever_the_frames_end() {
        for (stdout, stderr, exit_code) in [(0, 0, 0), (3, 0, 1), (200, 201, 137), (20_000, 5, -1), (0, 20_000, 0)] {
            for size in [1, 2, 7, 16_384, 100_000] {
                let whole = encoded(stdout, stderr, exit_code);
                let mut frames: Vec<Result<Frame<Bytes>, Status>> =
                    whole.chunks(size).map(|chunk| Ok(Frame::data(Bytes::copy_from_slice(chunk)))).collect();
                frames.push(Ok(Frame::trailers(HeaderMap::new())));
                let response = Response::new(Body::new(StreamBody::new(stream::iter(frames))));
                let received = cut_off(response, 200).into_body().collect().await.unwrap();
                assert!(received.trailers().is_some());
                assert_eq!(received.to_bytes(), encoded(stdout.min(200), stderr.min(200), exit_code));
            }
        }
    }

    #[test]
    fn a_message_that_is_incomplete_or_compressed_is_no_success() {
        let mut whole = encoded(1000, 0, 1);
        let part = Bytes::copy_from_slice(&whole[..whole.len() - 2]);
        assert!(Cutter::new(10).push(part).unwrap().is_none());
        whole[0] = 1;
        assert!(Cutter::new(10).push(whole.into()).is_err());
    }
}
