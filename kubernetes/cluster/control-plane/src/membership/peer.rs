//! The store's peer port and certificates.
//!
//! The store always takes its peers' mutual TLS on a Unix socket, and Rudder forwards the TCP port to that socket. So a
//! single server has no open port, and yet it can grow without a restart.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use cluster_config::data_dir::DataDir;
use credentials::certificates::{Authority, Subject};
use host::files;
use tokio::{
    io,
    net::{TcpListener, TcpStream, UnixStream},
    task::JoinSet,
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;

use super::state::State;

pub const DEFAULT_PORT: u16 = 2380;
/// The name of the authority's files in `pki`. It signs nothing but the members' certificates.
pub(crate) const AUTHORITY: &str = "store-ca";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Anyone can open a connection, and its file descriptors count against the API server's limit. The store closes those
/// that fail the handshake.
const CONNECTIONS_MAX: usize = 1024;
/// `accept` fails at once for as long as no file descriptor is free.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

pub fn url(address: SocketAddr) -> String {
    format!("https://{address}")
}

/// The inverse of [`url`]. The member of a cluster that never grew has the URL of a Unix socket instead.
pub fn address(url: &str) -> Option<SocketAddr> {
    url.strip_prefix("https://")?.parse().ok()
}

/// Reads the authority, or generates it.
pub fn authority(data_dir: &DataDir) -> anyhow::Result<Authority> {
    Ok(Authority::open(&data_dir.pki(), AUTHORITY, "rudder-store")?)
}

/// Issues this member's certificates, unless they are current. The store reads the files again when they change.
pub(crate) fn write_identity(data_dir: &DataDir, authority: &Authority) -> anyhow::Result<()> {
    let peer = State::read(data_dir)?.and_then(|state| state.peer);
    let host = [peer.map_or_else(|| "localhost".to_owned(), |peer| peer.ip().to_string())];
    let [trusted, server, client] = data_dir.store_tls();
    if !std::fs::read_to_string(&trusted).is_ok_and(|found| found == authority.certificate()) {
        files::write(&trusted, authority.certificate(), 0o644)?;
    }
    for (path, hosts) in [(server, host.as_slice()), (client, &[])] {
        authority.ensure_identity(&path, &Subject { user: "rudder-store", groups: &[], hosts })?;
    }
    Ok(())
}

/// The open peer port. Dropping it closes the port and its connections.
pub struct Port {
    _task: AbortOnDropHandle<()>,
}

impl Port {
    pub fn open(data_dir: &DataDir, address: SocketAddr) -> anyhow::Result<Self> {
        let task = host::task::spawn(accept(bind(address)?, data_dir.store_peer_socket()));
        Ok(Self { _task: AbortOnDropHandle::new(task) })
    }
}

pub(crate) fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let listen = || {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    };
    listen().with_context(|| format!("--peer-port: cannot listen on {address}"))
}

async fn accept(listener: TcpListener, socket: PathBuf) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Backoff: nothing signals that file descriptors are free again.
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() < CONNECTIONS_MAX {
            let socket = socket.clone();
            connections.spawn(async move { forward(stream, &socket).await });
        }
    }
}

/// Ends when either side closes, because a peer that has lost power never closes its side.
async fn forward(mut peer: TcpStream, socket: &Path) -> io::Result<u64> {
    peer.set_nodelay(true)?;
    let mut store = UnixStream::connect(socket).await?;
    let (mut from_peer, mut to_peer) = peer.split();
    let (mut from_store, mut to_store) = store.split();
    tokio::select! {
        copied = io::copy(&mut from_peer, &mut to_store) => copied,
        copied = io::copy(&mut from_store, &mut to_peer) => copied,
    }
}

/// Checks that a TCP connection can be opened.
pub async fn probe(address: SocketAddr) -> anyhow::Result<()> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.context("no answer")??;
    Ok(())
}
