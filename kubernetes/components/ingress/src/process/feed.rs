//! The protocol with which `rudder` feeds the process, and `rudder`'s end of it. Each [`Command`] is a line of JSON and
//! gets one line in reply. Between replies, the process may send a [`Refusal`] for the log.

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
use crate::{
    config::Update,
    proxy::{metrics::Snapshot, refusals::Refusal},
};

/// It begins the line of a [`Refusal`], and no JSON.
const REFUSAL: &[u8] = b"!";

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
    /// The part of a line that has been read.
    line: Vec<u8>,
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
        Self { stream: BufReader::new(stream), line: Vec::new(), ports: BTreeSet::new(), listen }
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

    /// Logs refusals until the process has ended the connection. It may be cancelled.
    pub async fn closed(&mut self) {
        let _ = self.reply::<()>().await;
    }

    async fn ask<T: DeserializeOwned>(&mut self, command: Command<&Update>) -> io::Result<T> {
        write_line(self.stream.get_mut(), &command).await?;
        self.reply().await
    }

    async fn reply<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        const MAX_REPLY: u64 = 256 << 20;
        loop {
            let room = MAX_REPLY - self.line.len() as u64;
            (&mut self.stream).take(room).read_until(b'\n', &mut self.line).await?;
            let line = std::mem::take(&mut self.line);
            match line.strip_prefix(REFUSAL) {
                Some(refusal) => serde_json::from_slice::<Refusal>(refusal)?.log(),
                None => return Ok(serde_json::from_slice(&line)?),
            }
        }
    }
}

pub(super) async fn write_refusal(stream: &mut UnixStream, refusal: &Refusal) -> io::Result<()> {
    stream.write_all(REFUSAL).await?;
    write_line(stream, refusal).await
}

pub(super) async fn write_line(stream: &mut UnixStream, value: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    stream.write_all(&line).await
}
