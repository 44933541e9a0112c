//! Method calls to systemd over D-Bus.
//!
//! The calls go to systemd's private socket, as those of `systemctl` do, so they work without a bus daemon. zbus encodes
//! and decodes, but its `Connection` and its parser of messages do not work here: they require a sender to be a unique
//! name such as `:1.7`, and on this socket systemd sends as `org.freedesktop.systemd1`.

use std::{
    collections::HashMap,
    io::{self, BufRead, BufReader, Read, Write},
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

use serde::Serialize;
use zbus::{
    DynamicType, Message, Variant,
    message::{NATIVE_ENDIAN_SIG, Type},
    wire::{
        NATIVE_ENDIAN,
        serialized::{Context, Data},
    },
};

const SYSTEMD: &str = "org.freedesktop.systemd1";
/// systemd does not respond during a reload.
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_MESSAGE_SIZE: usize = 1 << 24;
/// The start of a header, up to and including the length of its fields.
const FIXED_HEADER_SIZE: usize = 16;

/// Codes of header fields.
const ERROR_NAME: u8 = 4;
const REPLY_SERIAL: u8 = 5;

/// Byte order, type, flags, version, length of the body, serial, and fields.
type Header<Fields> = (u8, Type, u8, u8, u32, u32, Fields);
pub type Body = Data<'static, 'static>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("invalid D-Bus message: {0}")]
    Encoding(#[from] zbus::Error),
    #[error("{message} ({name})")]
    Method { name: String, message: String },
}

pub struct Connection {
    stream: BufReader<UnixStream>,
}

impl Connection {
    pub fn open(socket: &Path) -> io::Result<Self> {
        let mut stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        // The empty DATA asks for the identity that the socket shows. BEGIN goes ahead of the reply, as systemd's own
        // clients send it: systemd can overlook a message that arrives in one read with BEGIN.
        stream.write_all(b"\0AUTH EXTERNAL\r\nDATA\r\nBEGIN\r\n")?;
        let mut stream = BufReader::new(stream);
        loop {
            let mut line = String::new();
            stream.read_line(&mut line)?;
            match line.split_whitespace().next() {
                Some("DATA") => {}
                Some("OK") => return Ok(Self { stream }),
                _ => return Err(io::Error::other(format!("D-Bus authentication failed: {:?}", line.trim()))),
            }
        }
    }

    /// Calls a method with a tuple of arguments, and returns the body of the reply.
    pub fn call(
        &mut self,
        path: &str,
        interface: &str,
        member: &str,
        arguments: &(impl Serialize + DynamicType),
    ) -> Result<Body, Error> {
        let call = Message::method_call(path, member).interface(interface).destination(SYSTEMD).build(arguments)?;
        let serial = Variant::U32(call.primary_header().serial_num().get());
        self.stream.get_mut().write_all(call.data())?;
        loop {
            let message = Data::new(read_message(&mut self.stream)?, context());
            let ((_, kind, .., fields), header_size) = message.deserialize::<Header<Vec<(u8, Variant)>>>()?;
            let fields: HashMap<u8, Variant> = fields.into_iter().collect();
            // systemd sends its signals to every private connection.
            if fields.get(&REPLY_SERIAL) != Some(&serial) {
                continue;
            }
            let body = message.slice(header_size.next_multiple_of(8)..);
            if kind == Type::MethodReturn {
                return Ok(body);
            }
            let name = fields.get(&ERROR_NAME).ok_or(zbus::Error::MissingField)?.downcast_ref::<&str>()?.to_owned();
            // An error need not have a message.
            let (message, _) = body.deserialize().unwrap_or_default();
            return Err(Error::Method { name, message });
        }
    }
}

/// Both ends are on one machine, so messages have its byte order.
fn context() -> Context {
    Context::new(NATIVE_ENDIAN, 0)
}

fn read_message(from: &mut impl Read) -> Result<Vec<u8>, Error> {
    let mut message = vec![0; FIXED_HEADER_SIZE];
    from.read_exact(&mut message)?;
    let ((byte_order, .., body_size, _, fields_size), _) =
        Data::new(&message[..], context()).deserialize::<Header<u32>>()?;
    let size = (FIXED_HEADER_SIZE + fields_size as usize).next_multiple_of(8) + body_size as usize;
    if byte_order != NATIVE_ENDIAN_SIG as u8 {
        return Err(zbus::Error::IncorrectEndian.into());
    }
    if size > MAX_MESSAGE_SIZE {
        return Err(zbus::Error::ExcessData.into());
    }
    message.resize(size, 0);
    from.read_exact(&mut message[FIXED_HEADER_SIZE..])?;
    Ok(message)
}

/// The server's side, for a mock of systemd. `handle` returns the value of a call's reply, or an error name.
#[cfg(test)]
pub fn serve(
    stream: UnixStream,
    mut handle: impl FnMut(&Message) -> Result<Variant<'static>, &'static str>,
) -> Result<(), Error> {
    // zbus does not build a message from systemd's name either, so this name is replaced in the bytes.
    const SENDER: &str = ":rg.freedesktop.systemd1";
    let mut stream = BufReader::new(stream);
    for _ in 0..3 {
        stream.read_line(&mut String::new())?;
    }
    stream.get_mut().write_all(b"DATA\r\nOK 0123\r\n")?;
    loop {
        let call = Message::from_parts(read_message(&mut stream)?, &mut Vec::new())?;
        let signal = Message::signal("/", SYSTEMD, "JobNew").sender(SENDER).build(&7_u32)?;
        let reply = match handle(&call) {
            Ok(value) => Message::method_return(&call.header()).sender(SENDER).build(&value)?,
            Err(name) => Message::error(&call.header(), name).sender(SENDER).build(&"refused")?,
        };
        for message in [signal, reply] {
            let mut bytes = message.data().to_vec();
            let at = bytes.windows(SENDER.len()).position(|name| name == SENDER.as_bytes()).expect("it has a sender");
            bytes[at..at + SYSTEMD.len()].copy_from_slice(SYSTEMD.as_bytes());
            stream.get_mut().write_all(&bytes)?;
        }
    }
}
