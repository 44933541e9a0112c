//! The subset of SPDY/3.1 framing that Kubernetes streams use.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress};
use tokio_util::codec::{Decoder, Encoder};

use crate::BoxError;

/// The zlib dictionary that SPDY defines for header compression.
const DICTIONARY: &[u8] = include_bytes!("spdy-dictionary.bin");

/// Size limits for a frame and for a decompressed header block.
const FRAME_BYTES_MAX: usize = 1 << 24;
const HEADER_BYTES_MAX: usize = 1 << 20;

const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const PING: u16 = 6;
const GOAWAY: u16 = 7;
const HEADERS: u16 = 8;
const FIN: u8 = 1;

pub type Headers = Vec<(String, String)>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    Open {
        stream: u32,
        headers: Headers,
    },
    Reply {
        stream: u32,
        headers: Headers,
    },
    /// `end` is the FIN flag: the sender half-closes the stream.
    Data {
        stream: u32,
        data: Bytes,
        end: bool,
    },
    Reset {
        stream: u32,
    },
    Ping(u32),
    GoAway,
    /// Frames that are ignored, such as SETTINGS, WINDOW_UPDATE and HEADERS.
    Other,
}

pub struct Codec {
    compress: Compress,
    decompress: Decompress,
}

impl Codec {
    pub fn new() -> Result<Self, BoxError> {
        let mut compress = Compress::new(Compression::default(), true);
        compress.set_dictionary(DICTIONARY)?;
        Ok(Self { compress, decompress: Decompress::new(true) })
    }

    fn compress(&mut self, headers: &Headers) -> Result<Vec<u8>, BoxError> {
        let mut plain = Vec::new();
        plain.put_u32(u32::try_from(headers.len())?);
        for text in headers.iter().flat_map(|(name, value)| [name, value]) {
            plain.put_u32(u32::try_from(text.len())?);
            plain.put_slice(text.as_bytes());
        }
        let mut compressed = Vec::with_capacity(plain.len() + 64);
        let start = self.compress.total_in();
        loop {
            let done = usize::try_from(self.compress.total_in() - start)?;
            self.compress.compress_vec(&plain[done..], &mut compressed, FlushCompress::Sync)?;
            if compressed.len() < compressed.capacity() {
                return Ok(compressed);
            }
            compressed.reserve(1024);
        }
    }

    fn decompress(&mut self, compressed: &[u8]) -> Result<Headers, BoxError> {
        let mut plain = Vec::with_capacity(1024);
        let start = self.decompress.total_in();
        loop {
            let done = usize::try_from(self.decompress.total_in() - start)?;
            match self.decompress.decompress_vec(&compressed[done..], &mut plain, FlushDecompress::Sync) {
                Ok(_) if plain.len() < plain.capacity() => break,
                Ok(_) if plain.len() > HEADER_BYTES_MAX => return Err("SPDY: headers too long".into()),
                Ok(_) => plain.reserve(plain.len()),
                Err(error) if error.needs_dictionary().is_some() => {
                    self.decompress.set_dictionary(DICTIONARY)?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        let mut plain = plain.as_slice();
        let count = read_u32(&mut plain)?;
        let mut text = || {
            let length = read_u32(&mut plain)? as usize;
            let (text, rest) = plain.split_at_checked(length).ok_or("SPDY: headers cut off")?;
            plain = rest;
            Ok::<_, BoxError>(String::from_utf8_lossy(text).into_owned())
        };
        (0..count).map(|_| Ok((text()?, text()?))).collect()
    }
}

fn read_u32(from: &mut impl Buf) -> Result<u32, BoxError> {
    from.try_get_u32().map_err(|_| "SPDY: frame cut off".into())
}

impl Decoder for Codec {
    type Item = Frame;
    type Error = BoxError;

    fn decode(&mut self, read: &mut BytesMut) -> Result<Option<Frame>, BoxError> {
        let Some(mut head) = read.get(..8) else { return Ok(None) };
        let first = head.get_u32();
        let second = head.get_u32();
        let length = (second & 0x00ff_ffff) as usize;
        if read.len() < 8 + length {
            read.reserve(8 + length - read.len());
            return Ok(None);
        }
        let flags = (second >> 24) as u8;
        let mut payload = read.split_to(8 + length).freeze();
        payload.advance(8);
        if first >> 31 == 0 {
            return Ok(Some(Frame::Data { stream: first, data: payload, end: flags & FIN != 0 }));
        }
        Ok(Some(match first as u16 {
            SYN_STREAM => {
                let stream = read_u32(&mut payload)?;
                // Skip the associated stream ID, the priority and the slot.
                payload = payload.split_off(6.min(payload.len()));
                Frame::Open { stream, headers: self.decompress(&payload)? }
            }
            SYN_REPLY => {
                let stream = read_u32(&mut payload)?;
                Frame::Reply { stream, headers: self.decompress(&payload)? }
            }
            HEADERS => {
                read_u32(&mut payload)?;
                // The headers are unused, but they must be decompressed because all frames share one zlib stream.
                self.decompress(&payload)?;
                Frame::Other
            }
            RST_STREAM => Frame::Reset { stream: read_u32(&mut payload)? },
            PING => Frame::Ping(read_u32(&mut payload)?),
            GOAWAY => Frame::GoAway,
            _ => Frame::Other,
        }))
    }
}

impl Encoder<Frame> for Codec {
    type Error = BoxError;

    fn encode(&mut self, frame: Frame, to: &mut BytesMut) -> Result<(), BoxError> {
        let mut control = |kind: u16, payload: &[&[u8]]| {
            let length: usize = payload.iter().map(|part| part.len()).sum();
            to.put_u32(0x8003_0000 | u32::from(kind));
            to.put_u32(length as u32);
            payload.iter().for_each(|part| to.put_slice(part));
        };
        match frame {
            Frame::Open { stream, headers } => {
                control(SYN_STREAM, &[&stream.to_be_bytes(), &[0; 6], &self.compress(&headers)?]);
            }
            Frame::Reply { stream, headers } => control(SYN_REPLY, &[&stream.to_be_bytes(), &self.compress(&headers)?]),
            Frame::Reset { stream } => control(RST_STREAM, &[&stream.to_be_bytes(), &5u32.to_be_bytes()]),
            Frame::Ping(id) => control(PING, &[&id.to_be_bytes()]),
            Frame::GoAway => control(GOAWAY, &[&[0; 8]]),
            Frame::Data { stream, data, end } => {
                if data.len() >= FRAME_BYTES_MAX {
                    return Err("SPDY: frame too long".into());
                }
                to.put_u32(stream);
                to.put_u32(data.len() as u32 | if end { u32::from(FIN) << 24 } else { 0 });
                to.put_slice(&data);
            }
            Frame::Other => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip() {
        let mut encoder = Codec::new().unwrap();
        let mut decoder = Codec::new().unwrap();
        let long = "x".repeat(5000);
        let headers = |kind: &str| vec![("streamtype".to_owned(), kind.to_owned()), ("long".into(), long.clone())];
        let frames = [
            Frame::Open { stream: 1, headers: headers("error") },
            Frame::Open { stream: 3, headers: headers("stdin") },
            Frame::Reply { stream: 1, headers: vec![] },
            Frame::Data { stream: 3, data: Bytes::from_static(b"hello"), end: true },
            Frame::Ping(7),
            Frame::Reset { stream: 3 },
            Frame::GoAway,
        ];
        let mut bytes = BytesMut::new();
        for frame in &frames {
            encoder.encode(frame.clone(), &mut bytes).unwrap();
        }
        let mut read = BytesMut::new();
        let mut found = Vec::new();
        for byte in bytes {
            read.put_u8(byte);
            found.extend(decoder.decode(&mut read).unwrap());
        }
        assert_eq!(found, frames);
    }

    #[test]
    fn truncated_frames_are_errors() {
        let mut codec = Codec::new().unwrap();
        let mut short = BytesMut::from(&[0x80, 3, 0, 6, 0, 0, 0, 2, 0, 0][..]);
        assert!(codec.decode(&mut short).is_err());
        let mut garbage = BytesMut::from(&[0x80, 3, 0, 2, 0, 0, 0, 8, 0, 0, 0, 1, 1, 2, 3, 4][..]);
        assert!(codec.decode(&mut garbage).is_err());
    }
}
