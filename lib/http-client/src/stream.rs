//! Byte streams, and TCP connections with the options of client-go's dialer.

use std::{io, time::Duration};

use hyper_util::client::legacy::connect::{self as pool, Connected};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};

/// The time between TCP keep-alive probes. They keep an idle connection in the tables of NATs and firewalls.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// A byte stream that can carry HTTP.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A stream of any type.
pub type Connection = Box<dyn Stream>;

impl pool::Connection for Connection {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// Connects to a name, or to an IP address without brackets. It has no timeout.
///
/// # Errors
/// If the name cannot be resolved, or none of its addresses accepts.
pub async fn connect_tcp(host: &str, port: u16) -> io::Result<Connection> {
    let stream = trust::net::connect(host, port).await?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE).with_interval(KEEP_ALIVE))?;
    Ok(Box::new(stream))
}
