//! Dialing and listening as Go's `net` does.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream, lookup_host};

/// How long one address of a name is tried alone (RFC 8305, section 5).
const HEAD_START: Duration = Duration::from_millis(250);

/// Resolves a name, or an IP address without brackets, and calls [`connect_to_any`].
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let addresses: Vec<SocketAddr> = lookup_host((host, port)).await?.collect();
    connect_to_any(&addresses).await
}

/// Races the addresses, so that one whose packets are dropped does not use up the caller's timeout.
///
/// # Errors
/// The last failure, once all addresses have failed.
pub async fn connect_to_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut addresses = addresses.iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "the name has no address");
    loop {
        attempts.extend(addresses.next().copied().map(TcpStream::connect));
        match tokio::time::timeout(HEAD_START, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

/// Binds a socket for listening. The unspecified address of either family means both families, so IPv4 clients may have
/// mapped addresses: see [`std::net::IpAddr::to_canonical`].
pub fn bind(address: SocketAddr, reuse_port: bool) -> io::Result<TcpSocket> {
    if !address.ip().is_unspecified() {
        return bind_exactly(address, reuse_port);
    }
    match bind_exactly((Ipv6Addr::UNSPECIFIED, address.port()).into(), reuse_port) {
        // The kernel may lack IPv6. Another program on the IPv6 port is an error only if IPv6 was asked for.
        Err(error) if address.is_ipv4() || error.kind() != io::ErrorKind::AddrInUse => {
            bind_exactly((Ipv4Addr::UNSPECIFIED, address.port()).into(), reuse_port)
        }
        bound => bound,
    }
}

/// Like [`bind`], but `0.0.0.0` leaves the IPv6 port free.
pub fn bind_exactly(address: SocketAddr, reuse_port: bool) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv6() {
        // Whatever `net.ipv6.bindv6only` says.
        SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(reuse_port)?;
    socket.bind(address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound(address: &str) -> io::Result<TcpSocket> {
        bind(address.parse().unwrap(), false)
    }

    #[tokio::test]
    async fn an_address_that_does_not_answer_does_not_hold_up_the_next() {
        let [refusing, silent, good] = [(); 3].map(|()| bound("127.0.0.1:0").unwrap());
        let addresses = [&refusing, &silent, &good].map(|socket| socket.local_addr().unwrap());
        let _listeners = (silent.listen(0).unwrap(), good.listen(1).unwrap());
        // Linux drops what comes to a listener whose queue is full.
        let _queued = TcpStream::connect(addresses[1]).await.unwrap();
        let connected = tokio::time::timeout(Duration::from_secs(30), connect_to_any(&addresses)).await;
        assert_eq!(connected.unwrap().unwrap().peer_addr().unwrap(), addresses[2]);
        assert_eq!(connect_to_any(&addresses[..1]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn either_wildcard_serves_both_families() {
        let has_ipv6 = bound("[::1]:0").is_ok();
        for wildcard in ["0.0.0.0", "[::]"] {
            let listener = bound(&format!("{wildcard}:0")).unwrap().listen(8).unwrap();
            let port = listener.local_addr().unwrap().port();
            for (host, is_served) in [("127.0.0.1", true), ("::1", has_ipv6)] {
                assert_eq!(connect(host, port).await.is_ok(), is_served, "{host} on {wildcard}");
            }
            assert_eq!(bound(&format!("{wildcard}:{port}")).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        }
    }
}
