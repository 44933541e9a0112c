//! The part of D-Bus that method calls to systemd need.
//!
//! The calls go to systemd's private socket, as those of `systemctl` do, so they work without a bus daemon.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

/// systemd does not respond during a reload.
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_MESSAGE_SIZE: usize = 1 << 24;

const METHOD_CALL: u8 = 1;
const METHOD_RETURN: u8 = 2;
const ERROR: u8 = 3;

/// Codes of header fields.
const PATH: u8 = 1;
const INTERFACE: u8 = 2;
const MEMBER: u8 = 3;
const ERROR_NAME: u8 = 4;
const REPLY_SERIAL: u8 = 5;
const DESTINATION: u8 = 6;
const SIGNATURE: u8 = 8;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{message} ({name})")]
    Method { name: String, message: String },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Byte(u8),
    Bool(bool),
    U32(u32),
    U64(u64),
    Text(String),
    Path(String),
    Signature(String),
    Variant(Box<Value>),
    Struct(Vec<Value>),
    /// The string is the signature of an element.
    Array(String, Vec<Value>),
}

impl Value {
    fn signature(&self) -> String {
        match self {
            Self::Byte(_) => "y".into(),
            Self::Bool(_) => "b".into(),
            Self::U32(_) => "u".into(),
            Self::U64(_) => "t".into(),
            Self::Text(_) => "s".into(),
            Self::Path(_) => "o".into(),
            Self::Signature(_) => "g".into(),
            Self::Variant(_) => "v".into(),
            Self::Struct(fields) => format!("({})", fields.iter().map(Self::signature).collect::<String>()),
            Self::Array(element, _) => format!("a{element}"),
        }
    }

    /// `out` begins at an offset of the message that is a multiple of 8.
    fn write(&self, out: &mut Vec<u8>) {
        pad(out, alignment(&self.signature()));
        match self {
            Self::Byte(byte) => out.push(*byte),
            Self::Bool(value) => out.extend(u32::from(*value).to_ne_bytes()),
            Self::U32(number) => out.extend(number.to_ne_bytes()),
            Self::U64(number) => out.extend(number.to_ne_bytes()),
            Self::Text(text) | Self::Path(text) => {
                out.extend((text.len() as u32).to_ne_bytes());
                out.extend(text.bytes().chain([0]));
            }
            Self::Signature(text) => out.extend([text.len() as u8].into_iter().chain(text.bytes()).chain([0])),
            Self::Variant(value) => {
                Self::Signature(value.signature()).write(out);
                value.write(out);
            }
            Self::Struct(fields) => fields.iter().for_each(|field| field.write(out)),
            Self::Array(element, items) => {
                let length_at = out.len();
                out.extend([0; 4]);
                pad(out, alignment(element));
                let start = out.len();
                items.iter().for_each(|item| item.write(out));
                let length = (out.len() - start) as u32;
                out[length_at..length_at + 4].copy_from_slice(&length.to_ne_bytes());
            }
        }
    }
}

fn alignment(signature: &str) -> usize {
    match signature.as_bytes().first() {
        Some(b't' | b'(') => 8,
        Some(b'y' | b'g' | b'v') => 1,
        _ => 4,
    }
}

fn pad(out: &mut Vec<u8>, alignment: usize) {
    out.resize(out.len().next_multiple_of(alignment), 0);
}

/// Reads values. Each method returns none at the end of the data and for types that [`Value`] lacks.
struct Reader<'a> {
    data: &'a [u8],
    at: usize,
}

impl Reader<'_> {
    fn take(&mut self, length: usize) -> Option<&[u8]> {
        let taken = self.data.get(self.at..self.at.checked_add(length)?)?;
        self.at += length;
        Some(taken)
    }

    fn number(&mut self) -> Option<u32> {
        Some(u32::from_ne_bytes(self.take(4)?.try_into().ok()?))
    }

    fn text(&mut self, length: usize) -> Option<String> {
        Some(String::from_utf8_lossy(&self.take(length + 1)?[..length]).into_owned())
    }

    fn all(&mut self, mut signature: &str) -> Option<Vec<Value>> {
        let mut values = Vec::new();
        while !signature.is_empty() {
            let (first, rest) = split_type(signature)?;
            values.push(self.value(first)?);
            signature = rest;
        }
        Some(values)
    }

    fn value(&mut self, signature: &str) -> Option<Value> {
        self.at = self.at.next_multiple_of(alignment(signature));
        Some(match signature.as_bytes().first()? {
            b'y' => Value::Byte(self.take(1)?[0]),
            b'b' => Value::Bool(self.number()? != 0),
            b'u' => Value::U32(self.number()?),
            b't' => Value::U64(u64::from_ne_bytes(self.take(8)?.try_into().ok()?)),
            b's' => self.number().and_then(|length| self.text(length as usize)).map(Value::Text)?,
            b'o' => self.number().and_then(|length| self.text(length as usize)).map(Value::Path)?,
            b'g' => {
                let length = self.take(1)?[0];
                Value::Signature(self.text(length.into())?)
            }
            b'v' => {
                let Value::Signature(inner) = self.value("g")? else { return None };
                Value::Variant(Box::new(self.value(&inner)?))
            }
            b'(' => Value::Struct(self.all(signature.get(1..signature.len() - 1)?)?),
            b'a' => {
                let element = &signature[1..];
                let length = self.number()? as usize;
                self.at = self.at.next_multiple_of(alignment(element));
                let end = self.at + length;
                let mut items = Vec::new();
                while self.at < end {
                    items.push(self.value(element)?);
                }
                Value::Array(element.to_owned(), items)
            }
            _ => return None,
        })
    }
}

/// The first complete type of a signature, and the rest.
fn split_type(signature: &str) -> Option<(&str, &str)> {
    let mut depth = 0;
    let end = signature.bytes().position(|byte| {
        depth += i32::from(byte == b'(') - i32::from(byte == b')');
        depth == 0 && byte != b'a'
    })?;
    signature.split_at_checked(end + 1)
}

/// Both ends are on one machine, so messages have its byte order.
const BYTE_ORDER: u8 = if cfg!(target_endian = "little") { b'l' } else { b'B' };

struct Message {
    kind: u8,
    serial: u32,
    fields: Vec<(u8, Value)>,
    /// The body is also empty if it has types that [`Value`] lacks, as some signals do.
    body: Vec<Value>,
}

impl Message {
    fn field(&self, code: u8) -> Option<&Value> {
        self.fields.iter().find(|(known, _)| *known == code).map(|(_, value)| value)
    }

    fn write(mut self, to: &mut impl Write) -> io::Result<()> {
        let mut body = Vec::new();
        self.body.iter().for_each(|value| value.write(&mut body));
        self.fields.push((SIGNATURE, Value::Signature(self.body.iter().map(Value::signature).collect())));
        let fields = self.fields.into_iter();
        let fields =
            fields.map(|(code, value)| Value::Struct(vec![Value::Byte(code), Value::Variant(Box::new(value))]));
        let mut out = vec![BYTE_ORDER, self.kind, 0, 1];
        out.extend((body.len() as u32).to_ne_bytes());
        out.extend(self.serial.to_ne_bytes());
        Value::Array("(yv)".into(), fields.collect()).write(&mut out);
        pad(&mut out, 8);
        out.extend(body);
        to.write_all(&out)
    }

    fn read(from: &mut impl Read) -> io::Result<Self> {
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "invalid D-Bus message");
        let mut data = vec![0; 16];
        from.read_exact(&mut data)?;
        let number = |at| Reader { data: &data, at }.number().unwrap_or_default();
        let serial = number(8);
        let body_at = (16 + number(12) as usize).next_multiple_of(8);
        let length = body_at + number(4) as usize;
        if data[0] != BYTE_ORDER || length > MAX_MESSAGE_SIZE {
            return Err(invalid());
        }
        data.resize(length, 0);
        from.read_exact(&mut data[16..])?;
        let Some(Value::Array(_, fields)) = (Reader { data: &data, at: 12 }).value("a(yv)") else {
            return Err(invalid());
        };
        let fields = fields.iter().filter_map(|field| match field {
            Value::Struct(pair) => match pair.as_slice() {
                [Value::Byte(code), Value::Variant(value)] => Some((*code, Value::clone(value))),
                _ => None,
            },
            _ => None,
        });
        let mut message = Self { kind: data[1], serial, fields: fields.collect(), body: Vec::new() };
        if let Some(Value::Signature(signature)) = message.field(SIGNATURE) {
            message.body = Reader { data: &data, at: body_at }.all(signature).unwrap_or_default();
        }
        Ok(message)
    }
}

pub struct Connection {
    stream: BufReader<UnixStream>,
    serial: u32,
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
                Some("OK") => return Ok(Self { stream, serial: 0 }),
                _ => return Err(io::Error::other(format!("D-Bus authentication failed: {:?}", line.trim()))),
            }
        }
    }

    pub fn call(&mut self, path: &str, interface: &str, member: &str, body: Vec<Value>) -> Result<Vec<Value>, Error> {
        self.serial += 1;
        let fields = vec![
            (PATH, Value::Path(path.into())),
            (INTERFACE, Value::Text(interface.into())),
            (MEMBER, Value::Text(member.into())),
            (DESTINATION, Value::Text("org.freedesktop.systemd1".into())),
        ];
        Message { kind: METHOD_CALL, serial: self.serial, fields, body }.write(self.stream.get_mut())?;
        loop {
            // systemd sends its signals to every private connection.
            let reply = Message::read(&mut self.stream)?;
            if reply.field(REPLY_SERIAL) != Some(&Value::U32(self.serial)) {
                continue;
            }
            let text =
                |value: Option<&Value>| if let Some(Value::Text(text)) = value { text.clone() } else { String::new() };
            match reply.kind {
                METHOD_RETURN => return Ok(reply.body),
                ERROR => {
                    return Err(Error::Method {
                        name: text(reply.field(ERROR_NAME)),
                        message: text(reply.body.first()),
                    });
                }
                _ => {}
            }
        }
    }
}

/// The server's side, for a mock of systemd. `handle` gets path, member and arguments, and returns a body or an error
/// name.
#[cfg(test)]
pub fn serve(
    stream: UnixStream,
    mut handle: impl FnMut(&str, &str, &[Value]) -> Result<Vec<Value>, &'static str>,
) -> io::Result<()> {
    const SIGNAL: u8 = 4;
    let mut stream = BufReader::new(stream);
    for _ in 0..3 {
        stream.read_line(&mut String::new())?;
    }
    stream.get_mut().write_all(b"DATA\r\nOK 0123\r\n")?;
    loop {
        let call = Message::read(&mut stream)?;
        let (Some(Value::Path(path)), Some(Value::Text(member))) = (call.field(PATH), call.field(MEMBER)) else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let mut fields = vec![(REPLY_SERIAL, Value::U32(call.serial))];
        let (kind, body) = match handle(path, member, &call.body) {
            Ok(body) => (METHOD_RETURN, body),
            Err(name) => {
                fields.push((ERROR_NAME, Value::Text(name.into())));
                (ERROR, vec![Value::Text("refused".into())])
            }
        };
        Message { kind: SIGNAL, serial: 1, fields: Vec::new(), body: vec![Value::U32(7)] }.write(stream.get_mut())?;
        Message { kind, serial: 2, fields, body }.write(stream.get_mut())?;
    }
}
