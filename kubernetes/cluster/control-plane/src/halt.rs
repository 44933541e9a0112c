//! Why a server stops by itself. The program decides by the variant whether it restarts, exits or stays out for good.

use std::{fmt, net::IpAddr};

use anyhow::anyhow;
use client::EtcdError;

/// Neither this type nor [`Removed`] is a [`std::error::Error`], so `?` cannot hide one in an [`anyhow::Error`].
#[derive(Debug)]
pub enum Halt {
    Removed(Removed),
    /// The embedded store has ended while the server ran, as on a full disk. Its threads may still be running.
    StoreFailed,
    /// The store cannot answer at the moment.
    StoreUnavailable(anyhow::Error),
    /// The machine has another address. Certificates, endpoints and `admin.conf` all contain the old one.
    NewAddress(IpAddr),
    Failed(anyhow::Error),
}

impl Halt {
    /// For callers that only report it.
    pub fn into_error(self) -> anyhow::Error {
        match self {
            Self::Removed(removed) => anyhow!("{removed}"),
            Self::StoreFailed => anyhow!("the store has failed"),
            Self::NewAddress(address) => anyhow!("this machine's address is now {address}"),
            Self::StoreUnavailable(error) | Self::Failed(error) => error,
        }
    }
}

impl<E: Into<anyhow::Error>> From<E> for Halt {
    fn from(error: E) -> Self {
        let error = error.into();
        if is_from_store(&error) { Self::StoreUnavailable(error) } else { Self::Failed(error) }
    }
}

impl From<Removed> for Halt {
    fn from(removed: Removed) -> Self {
        Self::Removed(removed)
    }
}

/// This machine is no longer a server of its cluster. The text says why.
#[derive(Debug)]
pub struct Removed(pub String);

impl Removed {
    pub(crate) fn from_cluster() -> Self {
        Self("this server was removed from the cluster".into())
    }
}

impl fmt::Display for Removed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}. Its containers still run: `rudder reset` removes them, or the command that `rudder token \
             --control-plane` prints on another server adds this one again",
            self.0
        )
    }
}

/// Whether the cause is a store that cannot answer at the moment, be it asked directly or through the API server.
pub(crate) fn is_from_store(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| match (cause.downcast_ref(), cause.downcast_ref()) {
        (Some(apiserver::Status { code, message, .. }), _)
        | (_, Some(api_client::Error::Status { code, message, .. })) => {
            // The API server passes the store's errors on as their text.
            matches!(code, 429 | 503 | 504)
                || EtcdError::from_message(message).is_some_and(|error| is_passing(&client::Error::Etcd(error)))
        }
        _ => cause.downcast_ref().is_some_and(is_passing),
    })
}

/// Takes a write that a start can do without. A full store is no error: only a running server lets its objects be deleted.
pub(crate) fn unless_full(written: anyhow::Result<()>, what: &str) -> anyhow::Result<()> {
    match written {
        Err(error) if matches!(error.downcast_ref(), Some(client::Error::Etcd(EtcdError::NoSpace))) => {
            tracing::warn!("the store is full, so {what}");
            Ok(())
        }
        written => written,
    }
}

fn is_passing(error: &client::Error) -> bool {
    error.is_transient() || matches!(error, client::Error::Etcd(EtcdError::NotLeader | EtcdError::LearnerNotReady))
}
