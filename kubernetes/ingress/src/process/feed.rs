//! The protocol with which `rudder` feeds the process, and `rudder`'s end of it. Each [`Command`] is a line of JSON and
//! gets one line in reply.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::fd::AsRawFd as _,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, UnixStream},
};

use super::{feed_command, handover, ports, socket_path};
use crate::{config::Update, proxy::metrics::Snapshot};

#[derive(Serialize, Deserialize)]
pub(super) enum Command<U> {
    /// The reply lists the ports on which the process listens afterwards.
    Update(U),
    /// After an empty reply, a listening socket follows, which gets another one. The process lacks the privilege to
    /// open ports 80 and 443 itself.
    Listen,
    Metrics,
}

/// The ports that could not be opened, with the causes. A port that is taken has [`io::ErrorKind::AddrInUse`].
pub type Unavailable = BTreeMap<u16, io::Error>;

type Listen = fn(u16) -> io::Result<TcpListener>;

/// A connection to the process. After a call that has failed or was cancelled, it must be dropped.
pub struct Feed {
    stream: BufReader<UnixStream>,
    /// The ports of the frontends. They are not taken from the process, which is not trusted to choose a port.
    ports: BTreeSet<u16>,
    listen: Listen,
}

impl Feed {
    /// Fails unless there is a process that runs this program. The first update must be complete.
    pub async fn connect() -> io::Result<Self> {
        let mut stream = UnixStream::connect(socket_path()?).await?;
        stream.write_all(feed_command()?.as_bytes()).await?;
        stream.read_u8().await?;
        Ok(Self::new(stream, ports::listen))
    }

    pub fn new(stream: UnixStream, listen: Listen) -> Self {
        Self { stream: BufReader::new(stream), ports: BTreeSet::new(), listen }
    }

    /// Returns when the update is in effect. Each call, also with an empty update, tries the missing ports again.
    pub async fn update(&mut self, update: &Update) -> io::Result<Unavailable> {
        ports::track(&mut self.ports, update);
        let open: BTreeSet<u16> = self.ask(Command::Update(update)).await?;
        let mut unavailable = Unavailable::new();
        for port in &self.ports - &open {
            match (self.listen)(port) {
                Ok(listener) => {
                    self.ask::<()>(Command::Listen).await?;
                    handover::send(self.stream.get_ref(), [listener.as_raw_fd()]).await?;
                    self.reply::<()>().await?;
                }
                Err(error) => drop(unavailable.insert(port, error)),
            }
        }
        Ok(unavailable)
    }

    /// The snapshot's `Display` is Prometheus's text format.
    pub async fn metrics(&mut self) -> io::Result<Snapshot> {
        self.ask(Command::Metrics).await
    }

    /// Returns when the process has ended the connection. It may be cancelled.
    pub async fn closed(&mut self) {
        let _ = self.stream.fill_buf().await;
    }

    async fn ask<T: DeserializeOwned>(&mut self, command: Command<&Update>) -> io::Result<T> {
        write_line(self.stream.get_mut(), &command).await?;
        self.reply().await
    }

    async fn reply<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        const MAX_REPLY: u64 = 256 << 20;
        let mut line = Vec::new();
        (&mut self.stream).take(MAX_REPLY).read_until(b'\n', &mut line).await?;
        Ok(serde_json::from_slice(&line)?)
    }
}

pub(super) async fn write_line(stream: &mut UnixStream, value: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    stream.write_all(&line).await
}
