//! The errors of webhook clients. Their messages match those of Go's clients.

use bytes::Bytes;
use http::{Response, header};
use schema::ObjectExt;

use crate::transport::dial::TlsError;

/// How many bytes of an error response are quoted.
const QUOTED_BYTES_MAX: usize = 1024;

/// Why a webhook client cannot be built, or why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum WebhookError {
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("tls-server-name {0:?} is not a DNS name or an IP address")]
    ServerName(String),
    #[error("proxy-url is {0}")]
    ProxyUrl(#[from] http_client::InvalidProxy),
    #[error(transparent)]
    Token(Box<api_client::Error>),
    #[error("unsupported webhook {webhook} version {version:?}, supported versions are \"v1\", \"v1beta1\"")]
    Version { webhook: String, version: String },
    #[error("{verb} {url:?}: {source}")]
    Request { verb: &'static str, url: String, source: http_client::Error },
    #[error("{verb} {url:?}: context deadline exceeded")]
    Timeout { verb: &'static str, url: String },
    #[error("{message}")]
    Status { code: u16, message: String, has_retry_after: bool },
    #[error("the answer is no JSON object: {0}")]
    Decode(#[source] serde_json::Error),
}

impl WebhookError {
    /// The error for a response with an unsuccessful status code.
    pub(super) fn of_response(response: &Response<Bytes>) -> Self {
        let code = response.status().as_u16();
        let body = response.body();
        let status = schema::codec::parse_json(body).filter(|it| it["kind"] == "Status" && it["status"] == "Failure");
        let message = match status {
            Some(status) => quote(status.text("/message").as_bytes()),
            None => status_message(code, &quote(body)),
        };
        Self::Status { code, message, has_retry_after: response.headers().contains_key(header::RETRY_AFTER) }
    }

    /// Whether a retry may succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Request { source, .. } => source.is_connection_lost(),
            Self::Status { code, has_retry_after, .. } => *has_retry_after || matches!(code, 429 | 500..=502 | 504..),
            _ => false,
        }
    }
}

fn quote(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(QUOTED_BYTES_MAX)]).trim().to_owned()
}

fn status_message(code: u16, body: &str) -> String {
    let message = match code {
        400 => "the server rejected our request for an unknown reason",
        401 => "the server has asked for the client to provide credentials",
        403 | 406 | 415 if !body.is_empty() => body,
        404 => "the server could not find the requested resource",
        405 => "the server does not allow this method on the requested resource",
        409 => "the server reported a conflict",
        422 => "the server rejected our request due to an error in our request",
        429 => "the server has received too many requests and has asked us to try again later",
        503 => "the server is currently unable to handle the request",
        504 => {
            "the server was unable to return a response in the time allotted, but may still be processing the request"
        }
        500.. => return format!("an error on the server ({body:?}) has prevented the request from succeeding"),
        _ => return format!("the server responded with the status code {code} but did not return more information"),
    };
    message.to_owned()
}
