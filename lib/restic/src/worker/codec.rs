//! Compresses and encrypts what a backup writes, and reverses that for what it reads. rustic does not export this step.
//!
//! | what | before encryption |
//! |---|---|
//! | a blob | one zstd frame, or the plain content if its index entry has no `uncompressed_length` |
//! | an index or snapshot file | the byte 2 and one zstd frame, or plain JSON |
//! | a pack's header | the plain header |
//!
//! An encrypted message is a random nonce, the ciphertext and its tag.

use std::{io, num::NonZeroU32};

use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, aead::AeadInPlace};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use zstd::bulk::Compressor;

use super::{backend::damaged, keys::Open};
use crate::error::Error;

const NONCE_BYTES: usize = 16;
const TAG_BYTES: usize = 16;
/// What encryption adds to a message.
pub const OVERHEAD_BYTES: usize = NONCE_BYTES + TAG_BYTES;
const COMPRESSED_FILE_MARK: u8 = 2;

pub struct Codec {
    cipher: Aes256CtrPoly1305Aes,
    /// `None` if the repository is not compressed.
    level: Option<i32>,
    /// The idle ones, at most one for each thread. Making one costs more than compressing a small file.
    compressors: Mutex<Vec<Compressor<'static>>>,
}

impl Codec {
    pub fn new(repository: &Open) -> Result<Self, Error> {
        let key = repository.key();
        let key = [key.encrypt, key.mac.k, key.mac.r].concat();
        Ok(Self {
            cipher: Aes256CtrPoly1305Aes::new(key.as_slice().into()),
            level: repository.config().zstd().map_err(damaged)?,
            compressors: Mutex::default(),
        })
    }

    /// Also returns the `uncompressed_length` for the blob's index entry.
    pub fn encode_blob(&self, content: &[u8]) -> io::Result<(Vec<u8>, Option<NonZeroU32>)> {
        let length = u32::try_from(content.len()).map_err(io::Error::other)?;
        match self.level.zip(NonZeroU32::new(length)) {
            Some((level, length)) => Ok((self.encrypt(&self.compress(content, level)?), Some(length))),
            None => Ok((self.encrypt(content), None)),
        }
    }

    pub fn decode_blob(&self, message: &[u8], uncompressed_length: Option<NonZeroU32>) -> io::Result<Vec<u8>> {
        let plain = self.decrypt(message)?;
        match uncompressed_length {
            Some(length) => zstd::bulk::decompress(&plain, length.get() as usize),
            None => Ok(plain),
        }
    }

    pub fn encode_file(&self, value: &impl Serialize) -> io::Result<Vec<u8>> {
        let json = serde_json::to_vec(value)?;
        let Some(level) = self.level else { return Ok(self.encrypt(&json)) };
        let mut plain = vec![COMPRESSED_FILE_MARK];
        plain.extend(self.compress(&json, level)?);
        Ok(self.encrypt(&plain))
    }

    pub fn decode_file<T: DeserializeOwned>(&self, message: &[u8]) -> io::Result<T> {
        let plain = self.decrypt(message)?;
        Ok(match plain.split_first() {
            Some((&COMPRESSED_FILE_MARK, frame)) => serde_json::from_slice(&zstd::decode_all(frame)?)?,
            _ => serde_json::from_slice(&plain)?,
        })
    }

    pub fn encrypt(&self, plain: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let mut message = Vec::with_capacity(plain.len() + OVERHEAD_BYTES);
        message.extend_from_slice(&nonce);
        message.extend_from_slice(plain);
        let tag = self.cipher.encrypt_in_place_detached(&nonce.into(), &[], &mut message[NONCE_BYTES..]);
        message.extend_from_slice(&tag.expect("the cipher's limit is far above the size of a file"));
        message
    }

    fn decrypt(&self, message: &[u8]) -> io::Result<Vec<u8>> {
        let too_short = || io::Error::other("it is too short to be encrypted");
        let (nonce, rest) = message.split_first_chunk::<NONCE_BYTES>().ok_or_else(too_short)?;
        let (ciphertext, tag) = rest.split_last_chunk::<TAG_BYTES>().ok_or_else(too_short)?;
        let mut plain = ciphertext.to_vec();
        let checked = self.cipher.decrypt_in_place_detached(&(*nonce).into(), &[], &mut plain, &(*tag).into());
        checked.map_err(|_| io::Error::other("MAC check failed"))?;
        Ok(plain)
    }

    fn compress(&self, content: &[u8], level: i32) -> io::Result<Vec<u8>> {
        let idle = self.compressors.lock().pop();
        let mut compressor = idle.map_or_else(|| Compressor::new(level), Ok)?;
        let frame = compressor.compress(content)?;
        self.compressors.lock().push(compressor);
        Ok(frame)
    }
}
