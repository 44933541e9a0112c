//! The ports of the frontends, on all addresses of both IP families.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv6Addr,
    os::fd::{AsRawFd as _, RawFd},
    sync::Arc,
};

use tokio::{
    net::{TcpListener, TcpSocket},
    task::JoinHandle,
};

use crate::{PORTS, config::Update, proxy::Proxy};

/// The start of the error for a port that is taken.
pub const IN_USE: &str = "another program listens on port";
/// The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: u32 = 65535;

fn bind(port: u16) -> io::Result<TcpSocket> {
    trust::net::bind((Ipv6Addr::UNSPECIFIED, port).into(), false).map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => io::Error::new(error.kind(), format!("{IN_USE} {port}")),
        kind => io::Error::new(kind, format!("port {port}: {error}")),
    })
}

/// Fails if a program listens on one of the ports. It does not keep any program from doing so.
pub fn check_ports() -> io::Result<()> {
    PORTS.into_iter().try_for_each(|port| bind(port).map(drop))
}

pub fn listen(port: u16) -> io::Result<TcpListener> {
    bind(port)?.listen(BACKLOG)
}

/// Applies an update to the set of the frontends' ports.
pub fn track(ports: &mut BTreeSet<u16>, update: &Update) {
    if update.is_complete {
        ports.clear();
    }
    for (port, frontend) in &update.frontends {
        match frontend {
            Some(_) => ports.insert(*port),
            None => ports.remove(port),
        };
    }
}

/// A proxy with the sockets from which it accepts connections.
pub struct Listeners {
    pub proxy: Arc<Proxy>,
    wanted: BTreeSet<u16>,
    /// As tasks they go on accepting while an update is loaded.
    open: BTreeMap<u16, (Arc<TcpListener>, JoinHandle<()>)>,
}

impl Listeners {
    pub fn new(proxy: Arc<Proxy>) -> Self {
        Self { proxy, wanted: BTreeSet::new(), open: BTreeMap::new() }
    }

    /// Updates the proxy, and closes the ports that it no longer has. Their connections go on.
    pub async fn update(&mut self, update: Update) {
        track(&mut self.wanted, &update);
        self.proxy.update(update);
        self.close(&self.ports() - &self.wanted).await;
    }

    /// Accepts from the listener if its port is missing, and otherwise closes it.
    pub fn add(&mut self, listener: TcpListener) -> io::Result<()> {
        let port = listener.local_addr()?.port();
        if self.wanted.contains(&port) && !self.open.contains_key(&port) {
            let listener = Arc::new(listener);
            let accepting = host::task::spawn(self.proxy.clone().accept(listener.clone(), port));
            self.open.insert(port, (listener, accepting));
        }
        Ok(())
    }

    /// Opens those of the missing ports that are free. The feed reports the others.
    pub(crate) fn open_missing(&mut self) -> io::Result<()> {
        (&self.wanted - &self.ports()).into_iter().flat_map(listen).try_for_each(|listener| self.add(listener))
    }

    pub fn ports(&self) -> BTreeSet<u16> {
        self.open.keys().copied().collect()
    }

    pub(crate) fn descriptor(&self, port: u16) -> Option<RawFd> {
        Some(self.open.get(&port)?.0.as_raw_fd())
    }

    pub async fn close(&mut self, ports: BTreeSet<u16>) {
        for port in ports {
            if let Some((_, accepting)) = self.open.remove(&port) {
                accepting.abort();
                let _ = accepting.await;
            }
        }
    }
}
