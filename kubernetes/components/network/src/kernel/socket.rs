//! Socket options that `socket2` lacks.

use std::{io, os::fd::AsRawFd as _};

use socket2::Socket;

pub fn set_option<T>(socket: &Socket, level: libc::c_int, name: libc::c_int, value: &T) -> io::Result<()> {
    let pointer = std::ptr::from_ref(value).cast();
    let length = libc::socklen_t::try_from(size_of::<T>()).map_err(io::Error::other)?;
    // SAFETY: the socket is open, and the pointer and length describe `value`.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, pointer, length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Sets both buffers beyond the machine's limit. In a user namespace that is refused, and the default sizes stay.
pub fn force_buffer_sizes(socket: &Socket, bytes: libc::c_int) {
    for name in [libc::SO_RCVBUFFORCE, libc::SO_SNDBUFFORCE] {
        let _ = set_option(socket, libc::SOL_SOCKET, name, &bytes);
    }
}
