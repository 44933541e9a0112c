//! The certificates that the proxy has refused. They wait here for `rudder`, which logs them.

use std::{collections::HashSet, io, net::IpAddr, time::Duration};

use parking_lot::Mutex;
use rustls::Error;
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::Instant};
use tracing::warn;

/// Any visitor can cause a refusal, so a period has at most this many lines about clients, and as many about backends.
const MAX_LINES: usize = 30;
const PERIOD: Duration = Duration::from_secs(60);
/// The lines that wait while `rudder` is stopped. Further ones are skipped.
const MAX_WAITING: usize = 256;
/// A reason may quote all names of a certificate.
const MAX_REASON_CHARS: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Role {
    Client,
    Backend,
}

/// The other end of a TLS connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Peer {
    pub role: Role,
    pub address: IpAddr,
    /// The server name of the handshake.
    pub host: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Refusal {
    pub peer: Peer,
    pub reason: String,
    /// The number of refusals in the same role that got no line since the last that did.
    pub skipped: u64,
}

impl Refusal {
    pub fn log(&self) {
        let Peer { role, address, host } = &self.peer;
        let host = host.as_deref();
        let error = self.reason.as_str();
        let skipped = Some(self.skipped).filter(|skipped| *skipped > 0);
        match role {
            Role::Client => warn!(%address, host, error, skipped, "the Ingress refused a client's certificate"),
            Role::Backend => warn!(%address, host, error, skipped, "the Ingress refused a backend's certificate"),
        }
    }
}

pub struct Refusals {
    clients: Mutex<Period>,
    backends: Mutex<Period>,
    sender: mpsc::Sender<Refusal>,
    receiver: tokio::sync::Mutex<mpsc::Receiver<Refusal>>,
}

#[derive(Default)]
struct Period {
    /// The time of the first refusal.
    began: Option<Instant>,
    /// A refusal that repeats one of these gets no line, so that one peer does not hide the others.
    logged: HashSet<(Peer, String)>,
    skipped: u64,
}

impl Default for Refusals {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(MAX_WAITING);
        Self { clients: Mutex::default(), backends: Mutex::default(), sender, receiver: receiver.into() }
    }
}

impl Refusals {
    pub fn add(&self, peer: Peer, reason: &str) {
        let reason: String = reason.chars().take(MAX_REASON_CHARS).collect();
        let mut period = match peer.role {
            Role::Client => self.clients.lock(),
            Role::Backend => self.backends.lock(),
        };
        if period.began.is_none_or(|began| began.elapsed() >= PERIOD) {
            period.began = Some(Instant::now());
            period.logged.clear();
        }
        let is_due = period.logged.len() < MAX_LINES && period.logged.insert((peer.clone(), reason.clone()));
        let is_queued = is_due && self.sender.try_send(Refusal { peer, reason, skipped: period.skipped }).is_ok();
        period.skipped = if is_queued { 0 } else { period.skipped + 1 };
    }

    /// Adds the error of a handshake if it is about the peer's certificate.
    pub(crate) fn add_handshake_error(&self, peer: Peer, error: &io::Error) {
        if let Some(
            reason @ (Error::InvalidCertificate(_)
            | Error::InvalidCertRevocationList(_)
            | Error::NoCertificatesPresented),
        ) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>())
        {
            self.add(peer, &reason.to_string());
        }
    }

    /// Waits for the next line. It may be cancelled.
    pub async fn next(&self) -> Refusal {
        self.receiver.lock().await.recv().await.expect("the sender lives as long as the receiver")
    }

    #[cfg(test)]
    pub(crate) fn take_all(&self) -> Vec<Refusal> {
        let mut receiver = self.receiver.try_lock().unwrap();
        std::iter::from_fn(|| receiver.try_recv().ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_gets_few_lines_and_hides_no_backend() {
        let refusals = Refusals::default();
        let refuse = |role, host: u8| refusals.add(Peer { role, address: [10, 0, 0, host].into(), host: None }, "bad");
        let lines = || Vec::from_iter(refusals.take_all().iter().map(|line| (line.peer.role, line.skipped)));
        (0..100).for_each(|_| refuse(Role::Client, 0));
        refuse(Role::Client, 1);
        assert_eq!(lines(), [(Role::Client, 0), (Role::Client, 99)]);

        (2..100).for_each(|host| refuse(Role::Client, host));
        assert_eq!(lines().len(), MAX_LINES - 2);
        refuse(Role::Backend, 0);
        assert_eq!(lines(), [(Role::Backend, 0)]);

        tokio::time::advance(PERIOD).await;
        refuse(Role::Client, 0);
        assert_eq!(lines(), [(Role::Client, 70)]);
    }
}
