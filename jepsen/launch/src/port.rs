//! Ports on the loopback address.

use std::{
    io,
    net::{Ipv4Addr, UdpSocket},
    sync::atomic::{AtomicUsize, Ordering},
};

/// Below those that Linux gives to outgoing connections, so that a port stays free while its server is down.
const FIRST: usize = 10_000;
const COUNT: usize = 18_000;

/// A TCP port that no other test on this machine takes while this value lives: it holds the UDP port of that number.
pub struct Port {
    pub number: u16,
    _claim: UdpSocket,
}

impl Port {
    pub fn claim() -> io::Result<Port> {
        static GIVEN: AtomicUsize = AtomicUsize::new(0);
        // Processes that run side by side begin far from each other.
        let begin = std::process::id() as usize * 997;
        for _ in 0..COUNT {
            let number = (FIRST + (begin + GIVEN.fetch_add(1, Ordering::Relaxed)) % COUNT) as u16;
            if let Ok(claim) = UdpSocket::bind((Ipv4Addr::LOCALHOST, number))
                && is_free(number)
            {
                return Ok(Port { number, _claim: claim });
            }
        }
        Err(io::Error::other(format!("no port from {FIRST} to {} is free", FIRST + COUNT - 1)))
    }
}

/// Nobody listens on it, and no other test of this process gets it.
///
/// # Panics
/// When there is none.
pub fn free_port() -> u16 {
    Port::claim().expect("a free port").number
}

/// Binds without listening: a listener would live on in a child that another thread is just starting, and keep the port.
fn is_free(number: u16) -> bool {
    let bind = |socket: tokio::net::TcpSocket| {
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, number).into())
    };
    tokio::net::TcpSocket::new_v4().and_then(bind).is_ok()
}
