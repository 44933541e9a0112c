//! Tells a first start from the start of a server that has lost its whole data directory.
//!
//! Such a machine knows nothing of its cluster, but the other members still call its peer port several times a second.

use std::{
    collections::HashSet,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use tokio::{io::AsyncReadExt as _, net::TcpListener, time::timeout};

use super::peer;

/// Members that have no leader call about once a second.
const WINDOW: Duration = Duration::from_secs(3);
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);
/// The first byte of a TLS ClientHello.
const HANDSHAKE_RECORD: u8 = 22;

/// Listens on the peer port for a moment, and describes the cluster that calls it. Nothing is sent.
pub async fn former_cluster(address: SocketAddr) -> Option<String> {
    // A port that is in use belongs to another program.
    let caller = timeout(WINDOW, repeated_caller(peer::bind(address).ok()?)).await.ok()??;
    Some(format!(
        "the server at {caller} takes this machine for a member of its cluster, so no second cluster is created here \
         (if one is intended, run `rudder member remove` there first)"
    ))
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
