//! Why a request failed.

use std::{io, iter::successors};

/// The message of each variant includes the cause, and never a password.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid URL: {0}")]
    Url(String),
    /// No connection could be opened, so the request was not sent.
    #[error("{0}")]
    Connect(io::Error),
    /// The connection broke. The kind is `UnexpectedEof` if the server closed it.
    #[error("{0}")]
    Interrupted(io::Error),
    #[error("{0}")]
    Protocol(String),
    #[error("failed to parse Location header: {0}")]
    Location(String),
    #[error("stopped after {0} redirects")]
    TooManyRedirects(usize),
    #[error("a redirect from https to http is not followed")]
    Downgrade,
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
    #[error("gzip: {0}")]
    Gzip(io::Error),
}

impl Error {
    /// Whether the connection was reset, or stopped answering probes.
    #[must_use]
    pub fn is_connection_lost(&self) -> bool {
        match self {
            Self::Connect(cause) => cause.kind() == io::ErrorKind::ConnectionReset,
            Self::Interrupted(cause) => {
                matches!(cause.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::TimedOut)
            }
            _ => false,
        }
    }

    /// Classifies an error of `hyper` on an open connection.
    pub(crate) fn of_exchange(error: &(dyn std::error::Error + 'static)) -> Self {
        let root = causes(error).last().unwrap_or(error).to_string();
        let kind = causes(error).find_map(|cause| match cause.downcast_ref::<hyper::Error>() {
            Some(error) if error.is_timeout() => Some(io::ErrorKind::TimedOut),
            Some(error) if error.is_incomplete_message() || error.is_canceled() || error.is_closed() => {
                Some(io::ErrorKind::UnexpectedEof)
            }
            _ => cause.downcast_ref::<io::Error>().map(io::Error::kind),
        });
        match kind {
            Some(kind) => Self::Interrupted(io::Error::new(kind, root)),
            None => Self::Protocol(root),
        }
    }
}

impl From<hyper::Error> for Error {
    fn from(error: hyper::Error) -> Self {
        Self::of_exchange(&error)
    }
}

impl From<hyper_util::client::legacy::Error> for Error {
    fn from(error: hyper_util::client::legacy::Error) -> Self {
        match causes(&error).find_map(|cause| cause.downcast_ref::<io::Error>()) {
            Some(cause) if error.is_connect() => Self::Connect(io::Error::new(cause.kind(), cause.to_string())),
            _ => Self::of_exchange(&error),
        }
    }
}

/// The error itself, then its sources.
pub(crate) fn causes<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    successors(Some(error), |error| error.source())
}
