//! Decompresses the messages of a gRPC request with `grpc-encoding: gzip`. Responses are never compressed.

use std::io::Read as _;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use flate2::bufread::MultiGzDecoder;
use http2::message::{PREFIX_BYTES, Prefix};
use tonic::Status;

use crate::unary;

const COMPRESSED: u8 = 1;

/// The same body with plain messages. `bytes_max` limits each message both before and after its decompression.
pub fn decompressed(body: Body, bytes_max: usize) -> Body {
    Body::from_stream(futures::stream::try_unfold((body, BytesMut::new()), move |(mut body, mut buffer)| async move {
        loop {
            if let Some(message) = take(&mut buffer, bytes_max)? {
                return Ok(Some((message, (body, buffer))));
            }
            match unary::next(&mut body).await? {
                Some(data) => buffer.extend_from_slice(&data),
                None if buffer.is_empty() => return Ok(None),
                None => return Err(Status::internal("Unexpected EOF decoding stream.")),
            }
        }
    }))
}

/// The first message with its prefix, if the buffer has all of it. A client may leave single messages uncompressed.
fn take(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, Status> {
    let Some(Prefix { flag, length }) = Prefix::read(buffer) else { return Ok(None) };
    let end = PREFIX_BYTES + unary::length_in(Prefix { flag: flag & !COMPRESSED, length }, bytes_max)?;
    if buffer.len() < end {
        return Ok(None);
    }
    let message = buffer.split_to(end);
    if flag != COMPRESSED {
        return Ok(Some(message.freeze()));
    }
    let mut plain = vec![0; PREFIX_BYTES];
    let read = MultiGzDecoder::new(&message[PREFIX_BYTES..]).take(bytes_max as u64 + 1).read_to_end(&mut plain);
    let length =
        read.map_err(|error| Status::internal(format!("grpc: failed to decompress the received message: {error}")))?;
    if length > bytes_max {
        let reason = format!("grpc: received message after decompression larger than max {bytes_max}");
        return Err(Status::resource_exhausted(reason));
    }
    unary::set_prefix(&mut plain)?;
    Ok(Some(plain.into()))
}

#[cfg(test)]
mod tests {
    use flate2::{Compression, bufread::GzEncoder};
    use futures::{executor::block_on, stream};
    use proptest::{collection::vec, prelude::*};
    use tonic::Code;

    use super::*;

    const MAX: usize = 1000;

    fn framed(message: &[u8], is_compressed: bool) -> Vec<u8> {
        let mut framed = vec![0; PREFIX_BYTES];
        if is_compressed {
            GzEncoder::new(message, Compression::fast()).read_to_end(&mut framed).unwrap();
        } else {
            framed.extend(message);
        }
        unary::set_prefix(&mut framed).unwrap();
        framed[0] = is_compressed.into();
        framed
    }

    fn read(sent: &[u8], frame_bytes: usize) -> Result<Bytes, Code> {
        let frames: Vec<Result<Vec<u8>, Status>> = sent.chunks(frame_bytes).map(|frame| Ok(frame.to_vec())).collect();
        let body = decompressed(Body::from_stream(stream::iter(frames)), MAX);
        block_on(axum::body::to_bytes(body, usize::MAX)).map_err(|error| Status::from_error(error.into()).code())
    }

    proptest! {
        #[test]
        fn messages_are_decompressed_however_the_body_is_cut(
            messages in vec((vec(any::<u8>(), 0..200), any::<bool>()), 0..4),
            frame_bytes in 1..300usize,
        ) {
            let sent: Vec<u8> = messages.iter().flat_map(|(message, gzip)| framed(message, *gzip)).collect();
            let plain: Bytes = messages.iter().flat_map(|(message, _)| framed(message, false)).collect();
            prop_assert_eq!(read(&sent, frame_bytes), Ok(plain));
        }
    }

    #[test]
    fn oversized_truncated_and_damaged_messages_are_rejected() {
        assert!(read(&framed(&[0; MAX], true), 9).is_ok());
        assert_eq!(read(&framed(&[0; MAX + 1], true), 9), Err(Code::ResourceExhausted));
        assert_eq!(read(&[COMPRESSED, 1, 0, 0, 0], 9), Err(Code::ResourceExhausted));
        assert_eq!(read(&framed(b"text", true)[..12], 9), Err(Code::Internal));
        assert_eq!(read(&[COMPRESSED, 0, 0, 0, 1, 7], 9), Err(Code::Internal));
    }
}
