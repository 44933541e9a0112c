//! Tells systemd the state of a unit of `Type=notify` (sd_notify(3)). Outside such a unit nothing is sent.

use std::{
    env,
    ffi::{OsStr, OsString},
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            ffi::OsStrExt as _,
            net::{SocketAddr, UnixDatagram},
        },
    },
    sync::OnceLock,
};

pub const READY: &str = "READY=1";
pub const STOPPING: &str = "STOPPING=1";
/// Startup may take another day, and must not be ended before.
pub const STARTS_FOR_LONG: &str = "EXTEND_TIMEOUT_USEC=86400000000";

const NOTIFY_VARIABLE: &str = "NOTIFY_SOCKET";

static TAKEN_SOCKET: OnceLock<OsString> = OnceLock::new();

/// Reports a state through the socket in the environment. After [`take_notify_socket`] it does nothing.
pub fn notify(state: &str) {
    let Some(socket) = env::var_os(NOTIFY_VARIABLE).filter(|socket| !socket.is_empty()) else { return };
    if let Err(error) = send(&socket, state) {
        tracing::error!(%error, state, socket = %socket.display(), "failed to notify systemd");
    }
}

/// Takes the socket out of the environment, and keeps it for [`notify_started`]. An embedded server or a child process
/// would otherwise report its own start and stop as the unit's.
///
/// # Safety
/// It changes the environment, so the process must have one thread.
pub unsafe fn take_notify_socket() {
    if let Some(socket) = env::var_os(NOTIFY_VARIABLE) {
        TAKEN_SOCKET.get_or_init(|| socket);
        // SAFETY: the caller guarantees that there is one thread.
        unsafe { env::remove_var(NOTIFY_VARIABLE) };
    }
}

/// The variable that was taken, for a process that replaces this one.
pub fn notify_variable() -> Option<(&'static str, &'static OsStr)> {
    Some((NOTIFY_VARIABLE, TAKEN_SOCKET.get()?))
}

/// Reports through the socket that was taken that startup has finished.
pub fn notify_started(status: &str) {
    let Some(socket) = TAKEN_SOCKET.get() else { return };
    if let Err(error) = send(socket, &format!("{READY}\nSTATUS={status}\n")) {
        tracing::warn!(%error, "systemd could not be notified");
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_reach_sockets_with_a_path_and_abstract_ones() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let name = format!("notify-test-{}", std::process::id());
        let sockets = [
            (path.clone().into_os_string(), UnixDatagram::bind(&path).unwrap()),
            (
                format!("@{name}").into(),
                UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap(),
            ),
        ];
        for (address, socket) in sockets {
            send(&address, READY).unwrap();
            let mut received = [0; 64];
            let length = socket.recv(&mut received).unwrap();
            assert_eq!(&received[..length], READY.as_bytes());
        }
        assert!(send(directory.path().join("missing").as_os_str(), READY).is_err());
    }
}
