//! Passes the listening sockets from one process to the next, and ends a process.

use std::{
    io,
    os::fd::{AsRawFd as _, FromRawFd as _, RawFd},
    path::Path,
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, Interest},
    net::{TcpListener, UnixStream},
    time::timeout,
};

/// Asks for ports 80 and 443 in one message. All releases know it.
pub const COMMAND: &str = "take-over\n";
/// Asks for all ports, one in each message. A release that does not know it closes the connection.
pub const COMMAND_FOR_ALL: &str = "take-over-all\n";
/// A process that does not respond in this time is killed.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A control message with descriptors. They need no padding before them.
#[repr(C)]
struct Rights<const N: usize> {
    header: libc::cmsghdr,
    descriptors: [RawFd; N],
}

/// Calls `transfer` with a message of one byte and these descriptors. Returns the message's descriptors afterwards.
fn with_message<const N: usize>(
    descriptors: [RawFd; N],
    transfer: impl FnOnce(&mut libc::msghdr) -> isize,
) -> io::Result<[RawFd; N]> {
    // SAFETY: all zeroes are valid for both of these C structs.
    let (mut header, mut message): (libc::cmsghdr, libc::msghdr) = unsafe { std::mem::zeroed() };
    (header.cmsg_len, header.cmsg_level, header.cmsg_type) =
        ((size_of::<libc::cmsghdr>() + size_of::<[RawFd; N]>()) as _, libc::SOL_SOCKET, libc::SCM_RIGHTS);
    let mut rights = Rights { header, descriptors };
    let mut byte = 0_u8;
    let mut data = libc::iovec { iov_base: (&raw mut byte).cast(), iov_len: 1 };
    (message.msg_iov, message.msg_iovlen) = (&raw mut data, 1);
    (message.msg_control, message.msg_controllen) = ((&raw mut rights).cast(), size_of::<Rights<N>>() as _);
    match transfer(&mut message) {
        -1 => Err(io::Error::last_os_error()),
        1 if !rights.descriptors.contains(&-1) => Ok(rights.descriptors),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

pub async fn send<const N: usize>(stream: &UnixStream, listeners: [RawFd; N]) -> io::Result<()> {
    // SAFETY: the message points to buffers that outlive the call.
    let send = |message: &mut _| unsafe { libc::sendmsg(stream.as_raw_fd(), message, libc::MSG_NOSIGNAL) };
    stream.async_io(Interest::WRITABLE, || with_message(listeners, send)).await.map(drop)
}

pub async fn receive<const N: usize>(stream: &UnixStream) -> io::Result<Vec<TcpListener>> {
    // SAFETY: the message points to buffers that outlive the call.
    let receive = |message: &mut _| unsafe { libc::recvmsg(stream.as_raw_fd(), message, libc::MSG_CMSG_CLOEXEC) };
    let descriptors = stream.async_io(Interest::READABLE, || with_message([-1; N], receive)).await?;
    // SAFETY: the kernel has just created the descriptors for this process.
    let listeners = descriptors.map(|raw| unsafe { std::net::TcpListener::from_raw_fd(raw) });
    listeners.into_iter().map(TcpListener::from_std).collect()
}

/// Returns the listeners of the running process. If it does not respond, it is not left running.
pub async fn take(socket: &Path) -> Vec<TcpListener> {
    let ask = async |command: &str| {
        let mut stream = UnixStream::connect(socket).await?;
        stream.write_all(command.as_bytes()).await.map(|()| stream)
    };
    let request = async {
        let stream = ask(COMMAND_FOR_ALL).await?;
        let mut listeners = Vec::new();
        while let Ok(received) = receive::<1>(&stream).await {
            listeners.extend(received);
        }
        if listeners.is_empty() { receive::<2>(&ask(COMMAND).await?).await } else { Ok(listeners) }
    };
    if let Ok(Ok(listeners)) = timeout(TIMEOUT, request).await {
        return listeners;
    }
    let _ = kill(socket).await;
    Vec::new()
}

/// Kills the process that has this control socket, if there is one.
pub async fn kill(socket: &Path) -> io::Result<()> {
    if let Ok(mut stream) = UnixStream::connect(socket).await {
        let pid = stream.peer_cred()?.pid().filter(|pid| *pid > 0);
        let pid = pid.ok_or_else(|| io::Error::other("the proxy runs in another PID namespace"))?;
        // SAFETY: the call takes no pointer.
        unsafe { libc::kill(pid, libc::SIGKILL) };
        // The connection ends with the process.
        let _ = timeout(TIMEOUT, stream.read_u8()).await;
    }
    match std::fs::remove_file(socket) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
