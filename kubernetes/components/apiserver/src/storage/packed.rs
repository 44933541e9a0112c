//! Compressed values for the list cache.
//!
//! Objects of one kind share most of their text, so each is compressed with the first one as the dictionary. A
//! Deployment's pod shrinks to about a tenth of its size.

use std::sync::Arc;

use bytes::Bytes;

use super::Stored;

/// The size of LZ4's window.
const DICTIONARY_BYTES_MAX: usize = 64 << 10;

#[derive(Debug)]
pub struct Packed {
    pub key: Bytes,
    revision: i64,
    value_bytes: usize,
    protobuf_bytes: usize,
    block: Box<[u8]>,
}

impl Packed {
    /// The memory used, in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<Packed>() + self.key.len() + self.block.len()
    }
}

/// A compressor with its dictionary. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct Packer {
    dictionary: Arc<[u8]>,
}

impl Packer {
    /// Uses `sample` as the dictionary.
    pub fn like(sample: &Stored) -> Packer {
        let text = sample.value.iter().chain(&sample.protobuf);
        Packer { dictionary: text.take(DICTIONARY_BYTES_MAX).copied().collect() }
    }

    pub fn pack(&self, stored: &Stored) -> Packed {
        let text = [&*stored.value, &*stored.protobuf].concat();
        Packed {
            key: Bytes::copy_from_slice(&stored.key),
            revision: stored.revision,
            value_bytes: stored.value.len(),
            protobuf_bytes: stored.protobuf.len(),
            block: lz4_flex::block::compress_with_dict(&text, &self.dictionary).as_slice().into(),
        }
    }

    /// `packed` must have been compressed with this dictionary.
    pub fn unpack(&self, packed: &Packed) -> Stored {
        let bytes = packed.value_bytes + packed.protobuf_bytes;
        let text = lz4_flex::block::decompress_with_dict(&packed.block, bytes, &self.dictionary);
        let mut value = Bytes::from(text.expect("it was packed with this dictionary"));
        let protobuf = value.split_off(packed.value_bytes);
        Stored { protobuf, ..Stored::new(packed.key.clone(), value, packed.revision) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(value: Vec<u8>, protobuf: &'static str) -> Stored {
        Stored { protobuf: protobuf.into(), ..Stored::new("key".into(), value.into(), 7) }
    }

    #[test]
    fn values_round_trip_and_similar_ones_compress_well() {
        let noise = |bytes: usize| -> Vec<u8> { (0..bytes).map(|_| rand::random()).collect() };
        for sample in [0, 3, 2000, 100_000].map(|bytes| stored(noise(bytes), "sample")) {
            let packer = Packer::like(&sample);
            for other in [stored(Vec::new(), ""), stored(noise(1), "p"), stored(noise(70_000), ""), sample] {
                assert_eq!(packer.unpack(&packer.pack(&other)), other);
            }
        }
        let sample = stored(noise(2000), "");
        assert!(Packer::like(&sample).pack(&sample).bytes() < 200);
    }
}
