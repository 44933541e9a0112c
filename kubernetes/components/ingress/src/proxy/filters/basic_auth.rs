//! HTTP's basic authentication. Password hashes are slow on purpose, so they wait for their turn on another thread.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use base64::{Engine as _, engine::general_purpose::STANDARD_PAD_INDIFFERENT};
use http::{
    HeaderMap, HeaderValue, StatusCode,
    header::{AUTHORIZATION, WWW_AUTHENTICATE},
};
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};
use tokio::sync::Semaphore;

use super::{Reply, password};

/// For each namespace.
const MAX_WAITING: usize = 256;
const MAX_ACCEPTED: usize = 4096;

/// A namespace's password checks. It runs one at a time, so it cannot keep another's waiting for long.
pub struct Passwords {
    waiting: Semaphore,
    turn: Arc<Semaphore>,
    /// Digests of a hash and the password that it has accepted.
    accepted: Mutex<HashSet<Vec<u8>>>,
    /// The threads for all namespaces.
    threads: Arc<Semaphore>,
}

impl Passwords {
    pub fn new(threads: Arc<Semaphore>) -> Self {
        let turn = Arc::new(Semaphore::new(1));
        Self { waiting: Semaphore::new(MAX_WAITING), turn, accepted: Mutex::default(), threads }
    }

    /// Returns `None` if too many are waiting.
    async fn verify(self: &Arc<Self>, password: &[u8], hash: &str) -> Option<bool> {
        let mut digest = Context::new(&SHA256);
        [&hash.len().to_le_bytes(), hash.as_bytes(), password].into_iter().for_each(|part| digest.update(part));
        let digest = digest.finish();
        let is_known = || self.accepted.lock().contains(digest.as_ref());
        if is_known() {
            return Some(true);
        }
        let _waiting = self.waiting.try_acquire().ok()?;
        let turn = self.turn.clone().acquire_owned().await.ok()?;
        // A browser sends many requests at once.
        if is_known() {
            return Some(true);
        }
        let thread = self.threads.clone().acquire_owned().await.ok()?;
        let this = self.clone();
        let password = password.to_vec();
        let hash = hash.to_owned();
        // The task has the permits, since it goes on if the client leaves.
        let task = tokio::task::spawn_blocking(move || {
            let _permits = (turn, thread);
            let is_right = password::verify(&password, &hash);
            if is_right {
                let mut accepted = this.accepted.lock();
                if accepted.len() == MAX_ACCEPTED {
                    accepted.clear();
                }
                accepted.insert(digest.as_ref().to_vec());
            }
            is_right
        });
        task.await.ok()
    }
}

pub struct BasicAuth {
    challenge: HeaderValue,
    users: HashMap<String, String>,
    passwords: Arc<Passwords>,
}

impl BasicAuth {
    pub fn new(realm: &str, users: HashMap<String, String>, passwords: Arc<Passwords>) -> Option<Self> {
        let realm = realm.replace('\\', r"\\").replace('"', "\\\"");
        Some(Self { challenge: format!("Basic realm=\"{realm}\"").parse().ok()?, users, passwords })
    }

    pub async fn check(&self, headers: &HeaderMap) -> Result<(), Reply> {
        let credentials = credentials(headers).unwrap_or_default();
        let mut parts = credentials.splitn(2, |byte| *byte == b':');
        let hash = parts.next().and_then(|user| self.users.get(str::from_utf8(user).ok()?));
        let verdict = match (hash, parts.next()) {
            (Some(hash), Some(password)) => self.passwords.verify(password, hash).await,
            _ => Some(false),
        };
        match verdict {
            Some(true) => Ok(()),
            Some(false) => Err(Reply::error(StatusCode::UNAUTHORIZED, "a user name and its password are needed")
                .with(WWW_AUTHENTICATE, self.challenge.clone())),
            None => Err(Reply::error(StatusCode::SERVICE_UNAVAILABLE, "too many passwords are being checked")),
        }
    }
}

/// Returns the user name that the client has sent. Only [`BasicAuth::check`] verifies it.
pub fn user(headers: &HeaderMap) -> Option<Vec<u8>> {
    let mut credentials = credentials(headers)?;
    credentials.truncate(credentials.iter().position(|byte| *byte == b':')?);
    Some(credentials)
}

fn credentials(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    STANDARD_PAD_INDIFFERENT.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn an_accepted_password_passes_while_the_queue_is_full() {
        let passwords = Arc::new(Passwords::new(Arc::new(Semaphore::new(1))));
        assert_eq!(passwords.verify(b"right", "{PLAIN}right").await, Some(true));
        let _busy = passwords.threads.acquire().await.unwrap();
        let mut guesses: Vec<_> =
            (0..MAX_WAITING).map(|_| passwords.verify(b"guess", "{PLAIN}right").boxed()).collect();
        assert!(guesses.iter_mut().all(|guess| guess.now_or_never().is_none()));
        assert_eq!(passwords.verify(b"guess", "{PLAIN}right").await, None);
        assert_eq!(passwords.verify(b"right", "{PLAIN}changed").await, None);
        assert_eq!(passwords.verify(b"right", "{PLAIN}right").await, Some(true));
    }
}
