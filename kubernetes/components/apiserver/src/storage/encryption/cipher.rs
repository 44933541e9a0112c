//! The ciphers of the static key providers, in upstream's stored formats.
//!
//! | provider | what is stored |
//! |---|---|
//! | `aescbc` | a random IV of 16 bytes, then AES-CBC with PKCS #7 padding |
//! | `aesgcm` | a nonce of 12 bytes, then AES-GCM with the store key as associated data |
//! | `secretbox` | a nonce of 24 bytes, a Poly1305 tag, then XSalsa20 |

use aes::{
    Aes128, Aes192, Aes256,
    cipher::{
        BlockCipherDecrypt, BlockCipherEncrypt, BlockModeDecrypt, BlockModeEncrypt, BlockSizeUser, InnerIvInit,
        KeyInit,
        block_padding::Pkcs7,
        consts::{U12, U16},
    },
};
use aes_gcm::{
    AesGcm,
    aead::{Aead, AeadCore, Payload},
};
use dryoc::classic::crypto_secretbox::{crypto_secretbox_easy, crypto_secretbox_open_easy};

const SHORT: &str = "the stored data was shorter than the required size";
const BLOCK: usize = 16;
const NONCE: usize = 12;
const LONG_NONCE: usize = 24;
const TAG: usize = 16;

/// A symmetric cipher. `store_key` is the value's key in the store, which AES-GCM authenticates.
pub trait Cipher: Send + Sync {
    fn encrypt(&self, plain: &[u8], store_key: &[u8]) -> Vec<u8>;
    fn decrypt(&self, sealed: &[u8], store_key: &[u8]) -> Result<Vec<u8>, &'static str>;
}

pub type AnyCipher = Box<dyn Cipher>;

/// `None` if the length is not an AES key size.
pub fn cbc(key: &[u8]) -> Option<AnyCipher> {
    match key.len() {
        16 => Some(Box::new(Cbc(Aes128::new_from_slice(key).ok()?))),
        24 => Some(Box::new(Cbc(Aes192::new_from_slice(key).ok()?))),
        32 => Some(Box::new(Cbc(Aes256::new_from_slice(key).ok()?))),
        _ => None,
    }
}

/// `None` if the length is not an AES key size.
pub fn gcm(key: &[u8]) -> Option<AnyCipher> {
    match key.len() {
        16 => Some(Box::new(Gcm(AesGcm::<Aes128, U12>::new_from_slice(key).ok()?))),
        24 => Some(Box::new(Gcm(AesGcm::<Aes192, U12>::new_from_slice(key).ok()?))),
        32 => Some(Box::new(Gcm(AesGcm::<Aes256, U12>::new_from_slice(key).ok()?))),
        _ => None,
    }
}

/// `None` unless the key has 32 bytes.
pub fn secretbox(key: &[u8]) -> Option<AnyCipher> {
    Some(Box::new(Secretbox(key.try_into().ok()?)))
}

struct Cbc<C>(C);

impl<C> Cipher for Cbc<C>
where
    C: BlockCipherEncrypt + BlockCipherDecrypt + BlockSizeUser<BlockSize = U16> + Clone + Send + Sync,
{
    fn encrypt(&self, plain: &[u8], _: &[u8]) -> Vec<u8> {
        let iv: [u8; BLOCK] = rand::random();
        let sealed = cbc::Encryptor::inner_iv_init(self.0.clone(), &iv.into()).encrypt_padded_vec::<Pkcs7>(plain);
        [&iv[..], &sealed].concat()
    }

    fn decrypt(&self, sealed: &[u8], _: &[u8]) -> Result<Vec<u8>, &'static str> {
        let (iv, sealed) = sealed.split_first_chunk::<BLOCK>().ok_or(SHORT)?;
        if sealed.len() % BLOCK != 0 {
            return Err("the stored data is not a multiple of the block size");
        }
        let cipher = cbc::Decryptor::inner_iv_init(self.0.clone(), &(*iv).into());
        cipher.decrypt_padded_vec::<Pkcs7>(sealed).map_err(|_| "invalid padding on input")
    }
}

struct Gcm<C>(C);

impl<C: Aead + AeadCore<NonceSize = U12> + Send + Sync> Cipher for Gcm<C> {
    fn encrypt(&self, plain: &[u8], store_key: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE] = rand::random();
        let sealed = self.0.encrypt(&nonce.into(), Payload { msg: plain, aad: store_key });
        [&nonce[..], &sealed.expect("no object is as long as the limit of AES-GCM")].concat()
    }

    fn decrypt(&self, sealed: &[u8], store_key: &[u8]) -> Result<Vec<u8>, &'static str> {
        let (nonce, sealed) = sealed.split_first_chunk::<NONCE>().ok_or(SHORT)?;
        let opened = self.0.decrypt(&(*nonce).into(), Payload { msg: sealed, aad: store_key });
        opened.map_err(|_| "cipher: message authentication failed")
    }
}

struct Secretbox([u8; 32]);

impl Cipher for Secretbox {
    fn encrypt(&self, plain: &[u8], _: &[u8]) -> Vec<u8> {
        let nonce: [u8; LONG_NONCE] = rand::random();
        let mut sealed = vec![0; LONG_NONCE + TAG + plain.len()];
        sealed[..LONG_NONCE].copy_from_slice(&nonce);
        crypto_secretbox_easy(&mut sealed[LONG_NONCE..], plain, &nonce, &self.0).expect("there is room for the tag");
        sealed
    }

    fn decrypt(&self, sealed: &[u8], _: &[u8]) -> Result<Vec<u8>, &'static str> {
        let (nonce, sealed) = sealed.split_first_chunk::<LONG_NONCE>().ok_or(SHORT)?;
        let mut plain = vec![0; sealed.len().checked_sub(TAG).ok_or(SHORT)?];
        // Upstream returns this message for every decryption failure.
        crypto_secretbox_open_easy(&mut plain, sealed, nonce, &self.0)
            .map_err(|_| "output array was not large enough for encryption")?;
        Ok(plain)
    }
}

#[cfg(test)]
mod tests {
    use aes::cipher::{KeyIvInit, StreamCipher};
    use base64::{Engine, prelude::BASE64_STANDARD};
    use poly1305::Poly1305;
    use salsa20::XSalsa20;

    use super::*;

    /// The same construction from other libraries. The first 32 bytes of the key stream are the MAC's key.
    fn reference_secretbox(key: [u8; 32], nonce: [u8; LONG_NONCE], plain: &[u8]) -> Vec<u8> {
        let mut stream = [&[0; 32], plain].concat();
        XSalsa20::new(&key.into(), &nonce.into()).apply_keystream(&mut stream);
        let (mac_key, sealed) = stream.split_first_chunk::<32>().unwrap();
        let tag = Poly1305::new(&(*mac_key).into()).compute_unpadded(sealed);
        [&nonce[..], &tag[..], sealed].concat()
    }

    /// The library chooses among its vector routines by the length.
    #[test]
    fn secretbox_equals_a_second_implementation_at_any_length() {
        let plain: Vec<u8> = (0..3 << 20).map(|_| rand::random()).collect();
        for length in (0..2200).chain([133_337, plain.len()]) {
            let key: [u8; 32] = rand::random();
            let cipher = secretbox(&key).unwrap();
            let mut sealed = cipher.encrypt(&plain[..length], b"");
            let nonce = *sealed.first_chunk().unwrap();
            assert!(sealed == reference_secretbox(key, nonce, &plain[..length]), "{length}");
            assert!(cipher.decrypt(&sealed, b"").unwrap() == plain[..length], "{length}");
            let at = rand::random_range(0..sealed.len());
            sealed[at] ^= 1;
            assert!(cipher.decrypt(&sealed, b"").is_err(), "{length} {at}");
        }
    }

    /// The test vectors come from OpenSSL and from Go's secretbox.
    #[test]
    fn reference_vectors_decrypt() {
        let key = b"01234567890123456789012345678901";
        let store_key = b"/registry/secrets/default/a";
        let cases = [
            (gcm(key), "AAECAwQFBgcICQoLgTh53PONb25kOJpxzi1oNupYx/Sr65Eg6S5OtG+7qji3"),
            (cbc(key), "AAECAwQFBgcICQoLDA0OD2jmS8z58GIs7TOEC1bPAdQml92BCP8n5u3rIO/xt8h0"),
            (secretbox(key), "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXnXrxlMrUyF2CxHj769LF7Nhheph3n8ur/gglWFM4VgZR"),
        ];
        for (cipher, sealed) in cases {
            let cipher = cipher.unwrap();
            let mut sealed = BASE64_STANDARD.decode(sealed).unwrap();
            assert_eq!(cipher.decrypt(&sealed, store_key).unwrap(), b"{\"kind\":\"Secret\"}");
            *sealed.last_mut().unwrap() ^= 1;
            assert!(cipher.decrypt(&sealed, store_key).is_err());
            assert!(cipher.decrypt(&sealed[..8], store_key).is_err());
        }
    }
}
