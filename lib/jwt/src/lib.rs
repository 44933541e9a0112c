//! JSON Web Tokens (RFC 7519): parsing, signing, verification, and conversion of keys to and from JWKs.
//!
//! Keys come in two ways, which accept different keys and algorithms:
//!
//! | types | the algorithm | keys |
//! |---|---|---|
//! | [`PublicKey`], [`Signer`] | any that fits the key's type, as in OpenID Connect | RSA of 2048 to 8192 bits, ECDSA |
//! | [`Method`] | one that is configured, as in golang-jwt | also shorter RSA keys, Ed25519, HMAC |
//!
//! Both use `token` for the serialization, `signing` to make signatures, and `key_type` to verify those of
//! ECDSA. The caller checks the claims.

mod error;
mod key_file;
mod key_type;
mod method;
mod public_key;
mod signer;
mod signing;
mod token;

pub use self::{
    error::{KeyError, MethodError},
    method::Method,
    public_key::PublicKey,
    signer::{Signer, sign_detached},
    token::Token,
};

#[cfg(test)]
mod tests;
