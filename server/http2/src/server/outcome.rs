//! What a connection makes of any bytes, for tests and fuzzers.

use std::time::Duration;

use bytes::BytesMut;

use super::{
    pings::Pings,
    protocol::{Broken, Connection, End, Event},
};

/// What a connection makes of bytes, in pieces: its events, how it ends, and what it writes.
pub fn outcome(pieces: &[&[u8]]) -> (Vec<String>, Option<Broken>, usize) {
    let mut connection = Connection::<u32>::new(10, Some(Pings::new(Duration::ZERO)));
    let mut input = BytesMut::new();
    let mut events = Vec::new();
    let mut ended = None;
    for piece in pieces {
        input.extend_from_slice(piece);
        while ended.is_none() {
            match connection.receive(&mut input) {
                Ok(Some(event)) => {
                    events.push(format!("{event:?}"));
                    match event {
                        Event::Request { stream, .. } if stream % 3 == 0 => connection.begin_success(stream),
                        Event::Data { stream, bytes, .. } => {
                            connection.read(stream, bytes.len());
                            connection.begin_success(stream);
                            connection.send_last(stream, bytes);
                        }
                        Event::End { stream } => connection.finish(stream, End::Plain),
                        _ => {}
                    }
                    connection.pump();
                }
                Ok(None) => break,
                Err(broken) => ended = Some(broken),
            }
        }
    }
    (events, ended, connection.out.len())
}
