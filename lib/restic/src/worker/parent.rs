//! The worker's end of the socket, which all its threads share.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, BufWriter, Read, Write},
    os::{fd::AsFd, unix::net::UnixStream},
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    error::Error,
    protocol::{self, Command, Request, ToParent, ToWorker},
    storage::{FileKind, Id},
};

static SOCKET: Mutex<Option<BufWriter<UnixStream>>> = Mutex::new(None);
static NEXT_TAG: AtomicU64 = AtomicU64::new(0);
/// How many commands have no reply yet.
static UNANSWERED: AtomicU64 = AtomicU64::new(0);
/// The threads that wait for a response, by its tag.
static WAITING: Mutex<BTreeMap<u64, mpsc::Sender<Option<Bytes>>>> = Mutex::new(BTreeMap::new());

/// Returns the parent's commands. From now on, the process ends with its parent, and reports a panic to it.
pub fn connect() -> io::Result<mpsc::Receiver<Command>> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.peer_addr()?;
    *SOCKET.lock() = Some(BufWriter::with_capacity(64 << 10, socket.try_clone()?));
    std::panic::set_hook(Box::new(|panic| {
        // rustic's threads that load trees panic if their reader has left with an error, which says more.
        let is_tree_loader = panic.location().is_some_and(|location| location.file().ends_with("src/blob/tree.rs"));
        if !(is_tree_loader && panic.to_string().contains("SendError")) {
            abort(Error::Worker(panic.to_string()));
        }
    }));
    let (commands, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut socket = BufReader::new(socket);
        while let Ok((header, body)) = read_frame(&mut socket) {
            match header {
                ToWorker::Command(command) => {
                    UNANSWERED.fetch_add(1, Ordering::SeqCst);
                    drop(commands.send(command));
                }
                ToWorker::Response { tag, is_found } => {
                    if let Some(thread) = WAITING.lock().remove(&tag) {
                        let _ = thread.send(is_found.then_some(body));
                    }
                }
            }
        }
        std::process::exit(1);
    });
    Ok(receiver)
}

fn read_frame(socket: &mut impl Read) -> io::Result<(ToWorker<Command>, Bytes)> {
    let mut prefix = [0; 8];
    socket.read_exact(&mut prefix)?;
    let (header_bytes, body_bytes) = protocol::lengths(u64::from_be_bytes(prefix))?;
    let mut frame = vec![0; header_bytes + body_bytes];
    socket.read_exact(&mut frame)?;
    Ok((serde_json::from_slice(&frame[..header_bytes])?, Bytes::from(frame).slice(header_bytes..)))
}

fn send(header: &ToParent, body: &[Bytes]) -> io::Result<()> {
    let start = protocol::encode(header, body.iter().map(Bytes::len).sum())?;
    let mut socket = SOCKET.lock();
    let socket = socket.as_mut().ok_or(io::ErrorKind::NotConnected)?;
    socket.write_all(&start)?;
    body.iter().try_for_each(|part| socket.write_all(part))?;
    socket.flush()
}

/// Whether the parent has given up on the present command, and sent another.
pub fn has_moved_on() -> bool {
    UNANSWERED.load(Ordering::SeqCst) > 1
}

pub fn reply(result: Result<serde_json::Value, Error>) {
    UNANSWERED.fetch_sub(1, Ordering::SeqCst);
    if let Err(error) = send(&ToParent::Reply(result), &[]) {
        abort(Error::Worker(error.to_string()));
    }
}

/// Fails the operation from any thread.
pub fn abort(error: Error) -> ! {
    let _ = send(&ToParent::Abort(error), &[]);
    std::process::exit(1)
}

/// Calls the storage, and returns `None` if a file to read does not exist. At any other error, the parent kills this
/// process.
pub fn request(request: Request, body: &[Bytes]) -> Option<Bytes> {
    let tag = NEXT_TAG.fetch_add(1, Ordering::Relaxed);
    let (sender, response) = mpsc::channel();
    WAITING.lock().insert(tag, sender);
    if let Err(error) = send(&ToParent::Request { tag, request }, body) {
        abort(Error::Failed(error.to_string()));
    }
    response.recv().expect("a sender is dropped only after it has sent")
}

/// The files of a kind with their sizes, sorted.
pub fn list(kind: FileKind) -> Vec<(Id, u64)> {
    let listing = request(Request::List(kind), &[]).unwrap_or_default();
    let mut files: Vec<(Id, u64)> = serde_json::from_slice(&listing).expect("the parent encodes the listing");
    files.sort_unstable();
    files
}
