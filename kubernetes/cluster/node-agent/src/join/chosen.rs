//! A token that was chosen before its cluster existed, and so cannot contain the fingerprint of its authority.
//!
//! The token is a key of 256 bits, and is never sent. As in kubeadm's discovery, an HMAC vouches for the authority.
//!
//! ```text
//! joining machine                                    server
//!                <── TLS handshake ───────────────   offers an authority with the fingerprint F
//!                ─── HMAC(token, question, F) ───>   answers only the right question
//! trusts F       <── HMAC(token, answer, F) ──────
//!                ─── HMAC(token, secret, F) ─────>   the secret of an ordinary token
//! ```
//!
//! An impostor has another F, so the cluster takes nothing that the impostor is sent, and no answer of the cluster
//! fits. Because the joining machine goes first, nobody can fetch a value against which to try guesses.

use std::collections::HashSet;

use anyhow::{Context as _, bail, ensure};
use api_client::{Client, Trust};
use credentials::certificates;
use http::Method;
use ring::hmac;
use tokio::time::timeout;

use super::{
    discovery::{self, TIMEOUT},
    retry::Unanswered,
};

/// Where a server takes the question. It is among the requests between servers, and needs no credential.
const PATH: &str = "/rudder/v1/prove";
const KEY_BYTES: usize = 32;
pub const ID_LENGTH: usize = 6;
/// Fewer than one random token in 10¹¹ has a run of this many digits twice.
const REPEATED_DIGITS: usize = 12;

/// What a machine joins as. One token gives unrelated values for the two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Server,
    Worker,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Worker => "worker",
        }
    }

    /// The setting in which a server has this token.
    pub fn setting(self) -> &'static str {
        match self {
            Self::Server => "token",
            Self::Worker => "worker-token-file",
        }
    }

    /// That of the tokens that `rudder token` prints.
    pub fn secret_length(self) -> usize {
        match self {
            Self::Server => 32,
            Self::Worker => 16,
        }
    }
}

#[derive(Debug, Clone)]
pub struct ChosenToken {
    key: hmac::Key,
    pub role: Role,
}

impl ChosenToken {
    /// Takes no password, which an impostor could guess from the question that it is sent.
    pub fn parse(text: &str, role: Role) -> anyhow::Result<Self> {
        const CURE: &str = "`openssl rand -hex 32` makes one";
        let text = text.trim().to_ascii_lowercase();
        let key = hex::decode(&text).ok().filter(|key| key.len() == KEY_BYTES);
        let key = key.with_context(|| format!("a token that you choose has 64 hexadecimal digits: {CURE}"))?;
        let mut runs = HashSet::new();
        let is_random = text.as_bytes().windows(REPEATED_DIGITS).all(|run| runs.insert(run));
        ensure!(is_random, "a token that you choose must be random, and this one repeats itself: {CURE}");
        Ok(Self { key: hmac::Key::new(hmac::HMAC_SHA256, &key), role })
    }

    /// The same key as a token of the other role.
    pub fn in_other_role(&self) -> Self {
        let role = match self.role {
            Role::Server => Role::Worker,
            Role::Worker => Role::Server,
        };
        Self { key: self.key.clone(), role }
    }

    /// A value that only a holder of the token can compute. Each use has a `purpose` of its own.
    pub fn sign(&self, purpose: &str, subject: &str) -> hmac::Tag {
        hmac::sign(&self.key, self.message(purpose, subject).as_bytes())
    }

    /// Compares `tag` with the result of [`Self::sign`], in constant time.
    pub fn has_signed(&self, purpose: &str, subject: &str, tag: &[u8]) -> bool {
        hmac::verify(&self.key, self.message(purpose, subject).as_bytes(), tag).is_ok()
    }

    fn message(&self, purpose: &str, subject: &str) -> String {
        format!("rudder {} token\n{purpose}\n{subject}", self.role.name())
    }

    /// The same under every authority, so that a revoked token is still recognized after a rotation.
    pub fn id(&self) -> String {
        letters_and_digits(&self.sign("id", "").as_ref()[..ID_LENGTH])
    }

    pub fn secret(&self, fingerprint: &str) -> String {
        letters_and_digits(&self.sign("secret", fingerprint).as_ref()[..self.role.secret_length()])
    }

    pub fn question(&self, fingerprint: &str) -> String {
        hex::encode(self.sign("question", fingerprint))
    }

    pub fn answer(&self, fingerprint: &str) -> String {
        hex::encode(self.sign("answer", fingerprint))
    }

    /// Returns the certificate (PEM) of the authority for which the server knows this token.
    pub(super) async fn authority(&self, server: &str) -> anyhow::Result<String> {
        // During a rotation the server has two, and the token may be from before or after its beginning.
        for authority in discovery::unverified_authorities(server).await? {
            let fingerprint = certificates::pem_fingerprint(&authority)?;
            let answer = timeout(TIMEOUT, ask(server, &authority, &self.question(&fingerprint))).await;
            let answer = answer.with_context(|| server.to_owned())?.with_context(|| server.to_owned())?;
            let answer = answer.and_then(|answer| hex::decode(answer).ok());
            if answer.is_some_and(|answer| self.has_signed("answer", &fingerprint, &answer)) {
                return Ok(authority);
            }
        }
        bail!(
            "{server} does not know this token: a {} needs the one with which a server has started in `{}`",
            self.role.name(),
            self.role.setting()
        )
    }
}

fn letters_and_digits(bytes: &[u8]) -> String {
    bytes.iter().filter_map(|byte| char::from_digit(u32::from(*byte) % 36, 36)).collect()
}

async fn ask(server: &str, authority: &str, question: &str) -> anyhow::Result<Option<String>> {
    let trust = Trust { authorities: Some(authority.to_owned().into()), ..Trust::default() };
    let client = Client::connect(server, &trust, None)?;
    match client.request_bytes(Method::POST, PATH, Some(serde_json::to_vec(question)?)).await {
        Ok(answer) => Ok(serde_json::from_slice(&answer)?),
        Err(error) if error.code() == Some(401) => bail!("it runs an earlier release, which takes no chosen token"),
        // The API server listens a moment before it has the path.
        Err(error) if error.code() == Some(403) => Err(Unanswered("it is starting".into()).into()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use credentials::certificates::Authority;
    use parking_lot::Mutex;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::join::{discovery::tests::listen, retry::is_unanswered};

    const TEXT: &str = "9f2b6c1de07a48533cb1f6e4a98d0275e31c7b5a60f4d8929bd3a7c05e186f4b";

    #[test]
    fn only_64_random_digits_are_a_token() {
        let id = |text: &str| ChosenToken::parse(text, Role::Server).map(|token| token.id());
        assert_eq!(id(&format!(" {}\r\n", TEXT.to_uppercase())).unwrap(), id(TEXT).unwrap());
        for (text, cause) in [
            ("", "64 hexadecimal digits"),
            ("correct-horse-battery-staple", "64 hexadecimal digits"),
            (&TEXT[2..], "64 hexadecimal digits"),
            (&"0".repeat(64), "repeats itself"),
            (&"0123456789abcdef".repeat(4), "repeats itself"),
            (&TEXT[..32].repeat(2), "repeats itself"),
        ] {
            assert!(id(text).unwrap_err().to_string().contains(cause), "{text}");
        }
    }

    /// Stores have these values, and machines of two releases compare them.
    #[test]
    fn the_derived_values_are_fixed() {
        let [server, worker] = [Role::Server, Role::Worker].map(|role| ChosenToken::parse(TEXT, role).unwrap());
        assert_eq!([server.id(), server.secret("f")], ["5d322v", "mqaywfdo0fhogdcrmnhvw5g272m22290"]);
        assert_eq!([worker.id(), worker.secret("f")], ["aggkpm", "z82brc8xbrefm8wo"]);
        assert_eq!(server.question("f"), "39cb1952b25f55d9af8c0ad2d8d6143bc9dc8fa214fa5512ca8b0e12876b2905");
        assert_eq!(server.answer("f"), "bad9d67a1c75a9e86609c155864b11482a0aa37ba0355ec9796ed612c0e5a86d");
    }

    /// A server with this authority that gives one response to every request. Returns its URL, and what it was sent.
    async fn serve(authority: &Authority, code: u16, answer: Option<String>) -> (String, Arc<Mutex<Vec<u8>>>) {
        let (url, listener, acceptor) = listen(authority, authority).await;
        let body = serde_json::to_string(&answer).unwrap();
        let response = format!("HTTP/1.1 {code} \r\ncontent-length: {}\r\n\r\n{body}", body.len());
        let received = Arc::new(Mutex::new(Vec::new()));
        let record = received.clone();
        tokio::spawn(async move {
            loop {
                let Ok(mut stream) = acceptor.accept(listener.accept().await.unwrap().0).await else { continue };
                let mut request = Vec::new();
                while !request.ends_with(b"\"") && stream.read_buf(&mut request).await.is_ok_and(|count| count > 0) {}
                record.lock().extend(request);
                let _ = stream.write_all(response.as_bytes()).await;
                let _ = stream.shutdown().await;
            }
        });
        (url, received)
    }

    #[tokio::test]
    async fn only_an_authority_that_the_token_vouches_for_is_trusted() {
        let directory = tempfile::tempdir().unwrap();
        let [ours, other] = ["ours", "other"].map(|name| Authority::open(directory.path(), name, name).unwrap());
        let [own, foreign] = [&ours, &other].map(|it| certificates::pem_fingerprint(it.certificate()).unwrap());
        let [token, workers] = [Role::Server, Role::Worker].map(|role| ChosenToken::parse(TEXT, role).unwrap());
        let (url, _) = serve(&ours, 200, Some(token.answer(&own))).await;
        assert_eq!(certificates::pem_fingerprint(&token.authority(&url).await.unwrap()).unwrap(), own);

        let passed_on = token.answer(&own);
        let echoed = token.question(&foreign);
        for answer in [None, Some(String::new()), Some(passed_on), Some(echoed), Some(workers.answer(&foreign))] {
            let (url, received) = serve(&other, 200, answer).await;
            let error = token.authority(&url).await.unwrap_err();
            assert!(error.to_string().contains("does not know this token"), "{error:#}");
            assert!(!is_unanswered(&error));
            let received = String::from_utf8(received.lock().clone()).unwrap();
            assert!(received.contains(&token.question(&foreign)));
            for secret in [TEXT, &token.question(&own), &token.secret(&own), &token.secret(&foreign)] {
                assert!(!received.contains(secret), "{received}");
            }
        }
        for (code, is_waited_for) in [(401, false), (403, true), (503, true)] {
            let error = token.authority(&serve(&ours, code, None).await.0).await.unwrap_err();
            assert_eq!(is_unanswered(&error), is_waited_for, "{error:#}");
        }
    }
}
