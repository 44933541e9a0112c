//! Encrypts keys for one server, on their way through the store: X25519, HKDF-SHA256 and ChaCha20-Poly1305.
//!
//! A server's private key never leaves its machine. So a removed server or an old backup opens nothing that is newer.

use std::path::Path;

use anyhow::{Context as _, anyhow};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use curve25519_dalek::MontgomeryPoint;
use host::files;
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Salt},
};

pub struct PrivateKey([u8; 32]);

impl PrivateKey {
    /// Reads the key, or generates it. A damaged one is replaced: the other servers seal their keys again for the new.
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        if let Some(text) = files::read_if_exists(path)? {
            match decode(text.trim()) {
                Ok(key) => return Ok(Self(key)),
                Err(error) => tracing::warn!(path = %path.display(), "{error}; generating a new one"),
            }
        }
        let key = Self(rand::random());
        files::write(path, &BASE64_STANDARD.encode(key.0), 0o600)?;
        Ok(key)
    }

    fn public(&self) -> [u8; 32] {
        MontgomeryPoint::mul_base_clamped(self.0).0
    }

    pub fn public_key(&self) -> String {
        BASE64_STANDARD.encode(self.public())
    }

    pub fn unseal(&self, sealed: &str) -> anyhow::Result<Vec<u8>> {
        let mut sealed = BASE64_STANDARD.decode(sealed)?;
        let (sender, text) = sealed.split_first_chunk_mut::<32>().context("the sealed keys are cut short")?;
        let cipher = self.cipher(*sender, [*sender, self.public()])?;
        let plain = cipher.open_in_place(nonce(), Aad::empty(), text);
        Ok(plain.map_err(|_| anyhow!("the sealed keys are damaged"))?.to_vec())
    }

    /// `parties` are the public keys of the sender and the recipient.
    fn cipher(&self, other: [u8; 32], parties: [[u8; 32]; 2]) -> anyhow::Result<LessSafeKey> {
        let shared = MontgomeryPoint(other).mul_clamped(self.0).0;
        anyhow::ensure!(shared != [0; 32], "a server's public key is invalid");
        let secret = Salt::new(HKDF_SHA256, parties.as_flattened()).extract(&shared);
        let key = secret.expand(&[b"rudder keys"], &CHACHA20_POLY1305).map_err(|_| anyhow!("key derivation failed"))?;
        Ok(LessSafeKey::new(UnboundKey::from(key)))
    }
}

pub fn seal(public_key: &str, plain: &[u8]) -> anyhow::Result<String> {
    let sender = PrivateKey(rand::random());
    let recipient = decode(public_key)?;
    let mut text = plain.to_vec();
    let cipher = sender.cipher(recipient, [sender.public(), recipient])?;
    cipher.seal_in_place_append_tag(nonce(), Aad::empty(), &mut text).map_err(|_| anyhow!("the keys are too long"))?;
    Ok(BASE64_STANDARD.encode([&sender.public()[..], &text].concat()))
}

/// Each message has a sender's key of its own, so the nonce can be fixed.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn decode(text: &str) -> anyhow::Result<[u8; 32]> {
    BASE64_STANDARD.decode(text).ok().and_then(|bytes| bytes.try_into().ok()).context("this is not an X25519 key")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_damaged_key_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sealing.key");
        files::write(&path, "", 0o600).unwrap();
        let key = PrivateKey::open(&path).unwrap();
        assert_eq!(PrivateKey::open(&path).unwrap().public_key(), key.public_key());
    }

    #[test]
    fn only_the_recipient_unseals() {
        let recipient = PrivateKey(rand::random());
        let other = PrivateKey(rand::random());
        let sealed = seal(&recipient.public_key(), b"keys").unwrap();
        assert_eq!(recipient.unseal(&sealed).unwrap(), b"keys");
        assert!(other.unseal(&sealed).is_err() && recipient.unseal(&sealed[..8]).is_err());
        assert!(seal(&BASE64_STANDARD.encode([0; 32]), b"keys").is_err());
    }
}
