//! The parent's side of a worker: starts it, sends commands, and serves its requests from the storage.

use std::{ffi::OsString, io, os::fd::OwnedFd, path::PathBuf, process::Stdio, sync::Arc};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream, FuturesUnordered},
};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        UnixStream,
        unix::{OwnedReadHalf, OwnedWriteHalf},
    },
    process::Child,
};

use crate::{
    error::Error,
    protocol::{self, Command, Request, ToParent, ToWorker},
    storage::Storage,
};

const REQUESTS_MAX: usize = 4;

/// How to start a process that calls [`worker_main`](crate::worker_main).
///
/// The process talks through its standard input only, and its output is discarded. So a test program can be its own
/// worker, with the arguments that select a test which calls `worker_main` if [`Worker::is_this_process`].
#[derive(Clone, Debug)]
pub struct Worker {
    program: PathBuf,
    arguments: Vec<OsString>,
}

impl Worker {
    const MARK: &str = "RESTIC_WORKER_PROCESS";

    /// With `/proc/self/exe` as the program, the worker has the parent's version also after an upgrade.
    pub fn new(program: impl Into<PathBuf>, arguments: &[&str]) -> Self {
        Self { program: program.into(), arguments: arguments.iter().map(OsString::from).collect() }
    }

    /// Whether this process was started as a worker.
    pub fn is_this_process() -> bool {
        std::env::var_os(Self::MARK).is_some()
    }
}

/// A running worker, which is killed when this is dropped.
pub struct Process {
    child: Child,
    storage: Arc<dyn Storage>,
    /// A stream keeps a partly read frame when a call is cancelled. The mutex only makes it `Sync`.
    frames: Mutex<BoxStream<'static, io::Result<(ToParent, Bytes)>>>,
    socket: OwnedWriteHalf,
    /// More than one after a capture that timed out.
    replies_due: usize,
}

impl Process {
    pub fn start(worker: &Worker, storage: Arc<dyn Storage>) -> Result<Self, Error> {
        let start = || {
            let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
            let child = tokio::process::Command::new(&worker.program)
                .args(&worker.arguments)
                .env(Worker::MARK, "1")
                // rustic writes times in the local zone, so a change of zone would change every tree.
                .env("TZ", "UTC0")
                // Else each failed lookup in the index records a backtrace if `RUST_BACKTRACE` is set.
                .env("RUST_LIB_BACKTRACE", "0")
                .stdin(OwnedFd::from(theirs))
                .stdout(Stdio::null())
                .kill_on_drop(true)
                .spawn()?;
            ours.set_nonblocking(true)?;
            let (reader, socket) = UnixStream::from_std(ours)?.into_split();
            let frames = stream::unfold(reader, |mut reader| async { Some((read_frame(&mut reader).await, reader)) });
            io::Result::Ok(Self { child, storage, frames: Mutex::new(frames.boxed()), socket, replies_due: 0 })
        };
        start().map_err(|error| Error::Worker(format!("cannot start {}: {error}", worker.program.display())))
    }

    /// Sends a command, and serves the worker until it replies.
    pub async fn call<T: DeserializeOwned>(&mut self, command: &Command) -> Result<T, Error> {
        self.send(&ToWorker::Command(command), &[]).await?;
        self.replies_due += 1;
        let storage = self.storage.clone();
        let mut requests = FuturesUnordered::new();
        loop {
            tokio::select! {
                frame = self.frames.get_mut().next(), if requests.len() < REQUESTS_MAX => match frame {
                    Some(Ok((ToParent::Request { tag, request }, body))) => {
                        requests.push(serve(&*storage, tag, request, body));
                    }
                    Some(Ok((ToParent::Reply(reply), _))) => {
                        self.replies_due -= 1;
                        if self.replies_due == 0 {
                            return serde_json::from_value(reply?).map_err(|error| Error::Worker(error.to_string()));
                        }
                    }
                    Some(Ok((ToParent::Abort(error), _))) => return Err(error),
                    Some(Err(error)) if !is_closed(&error) => return Err(Error::Worker(error.to_string())),
                    _ => return Err(self.ended().await),
                },
                Some(response) = requests.next() => {
                    let (tag, body) = response.map_err(Error::Storage)?;
                    self.send(&ToWorker::Response { tag, is_found: body.is_some() }, &body.unwrap_or_default()).await?;
                }
            }
        }
    }

    async fn send(&mut self, header: &ToWorker<&Command>, body: &[u8]) -> Result<(), Error> {
        let sent = async {
            self.socket.write_all(&protocol::encode(header, body.len())?).await?;
            self.socket.write_all(body).await
        };
        match sent.await {
            // If the worker has ended, the next read says why.
            Err(error) if !is_closed(&error) => Err(Error::Worker(error.to_string())),
            _ => Ok(()),
        }
    }

    async fn ended(&mut self) -> Error {
        Error::Worker(self.child.wait().await.map_or_else(|error| error.to_string(), |status| status.to_string()))
    }
}

fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

async fn read_frame(reader: &mut OwnedReadHalf) -> io::Result<(ToParent, Bytes)> {
    let (header_bytes, body_bytes) = protocol::lengths(reader.read_u64().await?)?;
    let mut frame = vec![0; header_bytes + body_bytes];
    reader.read_exact(&mut frame).await?;
    Ok((serde_json::from_slice(&frame[..header_bytes])?, Bytes::from(frame).slice(header_bytes..)))
}

/// Returns the tag with the response's body, or with `None` if the file to read does not exist.
async fn serve(storage: &dyn Storage, tag: u64, request: Request, body: Bytes) -> io::Result<(u64, Option<Bytes>)> {
    let body = match request {
        Request::List(kind) => serde_json::to_vec(&storage.list(kind).await?)?.into(),
        Request::Read(kind, id, range) => match storage.read(kind, id, range).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((tag, None)),
            content => content?,
        },
        Request::Write(kind, id) => storage.write(kind, id, body).await.map(|()| Bytes::new())?,
        Request::Remove(kind, id) => storage.remove(kind, id).await.map(|()| Bytes::new())?,
    };
    Ok((tag, Some(body)))
}
