//! The log's lines about refused certificates. The proxy has no other log than the access log.

use std::{io, net::IpAddr, sync::atomic::Ordering::Relaxed};

use rustls::Error;
use serde_json::json;

use crate::proxy::access_log::AccessLog;

/// The other end of a handshake.
pub struct Peer<'a> {
    /// `client` or `backend`.
    pub role: &'static str,
    pub address: IpAddr,
    pub host: Option<&'a str>,
}

impl Peer<'_> {
    pub fn log_refusal(&self, log: &AccessLog, reason: &Error) {
        if log.is_default.load(Relaxed) {
            log.write(&json!({
                "time": jiff::Timestamp::now().to_string(),
                "refused": self.role,
                "address": self.address,
                "host": self.host,
                "error": reason.to_string(),
            }));
        }
    }

    /// Logs the error of a handshake if it is about the peer's certificate.
    pub fn log_if_refused(&self, log: &AccessLog, error: &io::Error) {
        if let Some(reason @ Error::InvalidCertificate(_)) = error.get_ref().and_then(|it| it.downcast_ref::<Error>()) {
            self.log_refusal(log, reason);
        }
    }
}
