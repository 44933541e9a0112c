//! Tells a first start from the start of a server that has lost its whole data directory.
//!
//! Such a machine knows nothing of its cluster, but the other members still call its peer port several times a second.
//! That needs them to be up, which [`founding`](super::founding) does not.

use std::{
    collections::HashSet,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use api_client::ClientConfig;
use http::Method;
use tokio::{io::AsyncReadExt as _, net::TcpListener, time::timeout};

use super::{peer, protocol};

/// Members that have no leader call about once a second.
const WINDOW: Duration = Duration::from_secs(3);
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a TLS ClientHello.
const HANDSHAKE_RECORD: u8 = 22;

/// Listens on the peer port for a moment, and returns the address of a server that calls it.
pub async fn calling_server(address: SocketAddr, api_port: u16) -> Option<IpAddr> {
    // A port that is in use belongs to another program.
    let listener = peer::bind(address).ok()?;
    // A re-created machine has another MAC address, and its neighbours call the former one for half a minute.
    if let Err(error) = network::floating::announce_own(address.ip()) {
        tracing::debug!(%error, "the neighbours are not told of this machine");
    }
    let caller = timeout(WINDOW, repeated_caller(listener)).await.ok()??;
    // The members of a former etcd call too.
    timeout(STATUS_TIMEOUT, status(SocketAddr::new(caller, api_port))).await.ok()??;
    Some(caller)
}

/// Describes the cluster that calls the peer port.
pub async fn former_cluster(address: SocketAddr, api_port: u16) -> Option<String> {
    let caller = calling_server(address, api_port).await?;
    Some(format!(
        "the server at {caller} takes this machine for a member of its cluster, so no second cluster is created here \
         (if one is intended, run `rudder member remove` there first)"
    ))
}

/// This machine has no authority to verify the server with, and sends no credential.
async fn status(api: SocketAddr) -> Option<protocol::Status> {
    let config = ClientConfig { server: peer::url(api), insecure_skip_tls_verify: true, ..ClientConfig::default() };
    let client = config.connect().ok()?;
    let path = format!("{}status", protocol::PREFIX);
    let answer = client.request_bytes(Method::POST, &path, None).await.ok()?;
    serde_json::from_slice(&answer).ok()
}

/// A single handshake may be a port scan.
async fn repeated_caller(listener: TcpListener) -> Option<IpAddr> {
    let mut callers = HashSet::new();
    loop {
        let (mut stream, caller) = listener.accept().await.ok()?;
        let is_tls = matches!(timeout(HELLO_TIMEOUT, stream.read_u8()).await, Ok(Ok(HANDSHAKE_RECORD)));
        if is_tls && !callers.insert(caller.ip()) {
            return Some(caller.ip());
        }
    }
}
