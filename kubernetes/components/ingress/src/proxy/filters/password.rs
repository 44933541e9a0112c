//! The password hashes of htpasswd files.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use md5::{Digest as _, Md5};
use sha_crypt::{PasswordVerifier as _, ShaCrypt};
use sha1::Sha1;
use subtle::ConstantTimeEq as _;

/// Each of these takes about a second.
const MAX_BCRYPT_COST: u32 = 14;
const MAX_SHA_ROUNDS: u32 = 1_000_000;
/// The time of the crypt algorithms grows with the password. htpasswd accepts no longer one.
const MAX_PASSWORD: usize = 256;
const CRYPT_ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

enum Hash<'a> {
    Bcrypt,
    ShaCrypt,
    Md5Crypt {
        magic: &'a str,
        salt: &'a str,
        digest: &'a str,
    },
    /// The digest, followed by the salt if there is one.
    Sha1(Vec<u8>),
    Plain(&'a str),
}

/// Says why a hash cannot be used. The message has no part of it.
pub fn check(hash: &str) -> Result<(), String> {
    parse(hash).map(drop)
}

fn parse(hash: &str) -> Result<Hash<'_>, String> {
    let malformed = || "the password hash is malformed".to_owned();
    if let Some(password) = hash.strip_prefix("{PLAIN}") {
        return Ok(Hash::Plain(password));
    }
    if let Some(encoded) = hash.strip_prefix("{SHA}").or(hash.strip_prefix("{SSHA}")) {
        return STANDARD.decode(encoded).ok().filter(|bytes| bytes.len() >= 20).map(Hash::Sha1).ok_or_else(malformed);
    }
    let is_digest = |text: &str, length| text.len() == length && text.bytes().all(|b| CRYPT_ALPHABET.contains(&b));
    match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2y", ..] => match hash.parse::<bcrypt::HashParts>().map(|parts| parts.get_cost()) {
            Ok(4..=MAX_BCRYPT_COST) => Ok(Hash::Bcrypt),
            Ok(_) => Err(format!("the cost of a bcrypt hash must be from 4 to {MAX_BCRYPT_COST}")),
            Err(_) => Err(malformed()),
        },
        ["", id @ ("1" | "apr1"), salt, digest] if salt.len() <= 8 && is_digest(digest, 22) => {
            Ok(Hash::Md5Crypt { magic: &hash[..id.len() + 2], salt, digest })
        }
        ["", id @ ("5" | "6"), ref rounds @ .., salt, digest] => {
            let rounds = match rounds {
                [] => Some(5000),
                [rounds] => rounds.strip_prefix("rounds=").and_then(|count| count.parse().ok()),
                _ => None,
            };
            let is_whole = !salt.starts_with("rounds=") && is_digest(digest, if id == "5" { 43 } else { 86 });
            match rounds.filter(|_| is_whole && sha_crypt::PasswordHashRef::new(hash).is_ok()) {
                Some(1000..=MAX_SHA_ROUNDS) => Ok(Hash::ShaCrypt),
                Some(_) => Err(format!("the rounds of a SHA hash must be from 1000 to {MAX_SHA_ROUNDS}")),
                None => Err(malformed()),
            }
        }
        _ => Err("the password hash is not bcrypt, MD5, SHA-1, SHA-256 or SHA-512: make it with htpasswd -B".into()),
    }
}

/// It can take a second, so it must not run on the proxy's threads.
pub(super) fn verify(password: &[u8], hash: &str) -> bool {
    match parse(hash) {
        _ if password.len() > MAX_PASSWORD => false,
        Ok(Hash::Bcrypt) => bcrypt::verify(password, hash).unwrap_or(false),
        Ok(Hash::ShaCrypt) => ShaCrypt::default().verify_password(password, hash).is_ok(),
        Ok(Hash::Md5Crypt { magic, salt, digest }) => md5_crypt(password, magic, salt).ct_eq(digest.as_bytes()).into(),
        Ok(Hash::Sha1(bytes)) => {
            let (digest, salt) = bytes.split_at(20);
            Sha1::new().chain_update(password).chain_update(salt).finalize()[..].ct_eq(digest).into()
        }
        Ok(Hash::Plain(expected)) => password.ct_eq(expected.as_bytes()).into(),
        Err(_) => false,
    }
}

/// FreeBSD's MD5 crypt, which is htpasswd's default under the magic `$apr1$`.
fn md5_crypt(password: &[u8], magic: &str, salt: &str) -> Vec<u8> {
    let md5 = |parts: &[&[u8]]| -> [u8; 16] { parts.iter().fold(Md5::new(), Md5::chain_update).finalize().into() };
    let salt = salt.as_bytes();
    let mut tail: Vec<u8> = md5(&[password, salt, password]).into_iter().cycle().take(password.len()).collect();
    let bits = (0..usize::BITS - password.len().leading_zeros()).map(|bit| password.len() >> bit & 1);
    tail.extend(bits.map(|bit| if bit == 1 { 0 } else { password[0] }));
    let mut digest = md5(&[password, magic.as_bytes(), salt, &tail]);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 { (password, &digest[..]) } else { (&digest[..], password) };
        digest =
            md5(&[first, if round % 3 == 0 { &[] } else { salt }, if round % 7 == 0 { &[] } else { password }, last]);
    }
    let groups: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let encode = |group: &[usize]| {
        let value = group.iter().fold(0, |value, index| value << 8 | usize::from(digest[*index]));
        (0..=group.len()).map(move |place| CRYPT_ALPHABET[value >> (6 * place) & 63])
    };
    groups.into_iter().flat_map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWORD: &str = "a password of over 16 bytes";
    /// From `htpasswd` and `openssl passwd`.
    const HASHES: [&str; 8] = [
        "$2y$04$dsEs.ipE/wKqVpTPIGUZ/egP/yTWbK.Ec0MyyDGHFCq9yTfqz7L06",
        "$apr1$jDEoTnHa$OM0DH0mDhCWfNZawJ87y70",
        "$1$TJq9W4jb$5SYYAqAl9ANkqSFxoS8Sz1",
        "$5$3K1Sb5bayBAsQFf1$.K1rQicIzRVqZ0wiohpN6zasmfpbPK7i0fZt0v.NM2/",
        "$6$rounds=1000$ns6lc8V8IBkLon3/$L4VsgXl6GHXwUmCE1GMO1g4tGcGGDax5XYpNwRndRhg.X9U76/uJIk67Itw7oLPpfjrdn3IalQeXhvpuEk0sr1",
        "{SHA}xcC9xw0rW1/3SYzF93Y7FZQb2uI=",
        "{SSHA}To5p0RvZsI7Ldq6QCspOsmSABZdzYWx0",
        "{PLAIN}a password of over 16 bytes",
    ];

    #[test]
    fn each_kind_of_hash_accepts_only_its_password() {
        for hash in HASHES {
            assert_eq!(check(hash), Ok(()), "{hash}");
            assert!(verify(PASSWORD.as_bytes(), hash), "{hash}");
            assert!(!verify(b"", hash) && !verify(&PASSWORD.as_bytes()[1..], hash), "{hash}");
        }
    }

    #[test]
    fn unknown_cut_and_costly_hashes_are_refused() {
        let costly = [HASHES[0].replace("$04$", "$31$"), HASHES[4].replace("=1000$", "=999999999$")];
        let cut = HASHES[..6].iter().map(|hash| hash[..hash.len() - 5].to_owned());
        for hash in ["", "password", "rqXexS6ZhobKA", "$6$"].map(String::from).into_iter().chain(costly).chain(cut) {
            assert!(check(&hash).is_err() && !verify(PASSWORD.as_bytes(), &hash), "{hash}");
        }
    }
}
