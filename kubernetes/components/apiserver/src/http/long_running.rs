//! Estimates the memory of a long-running request, and charges it to the request's flow.

use std::sync::Arc;

use http::{Version, header, request::Parts};
use streams::MessageMemory;

use super::{path::ParsedPath, query::Query};
use crate::{
    api::{Status, Verb},
    budget::{
        FlowId, Purpose,
        connections::{Connection, LongRunning},
    },
    metrics::Refusal,
};

const WATCH_BYTES: usize = 4 << 10;
/// A connection to the kubelet. Its buffers fill only if the client does not read, and then count as output.
const LOG_BYTES: usize = 32 << 10;
/// The buffers of a WebSocket, or of a connection to a backend.
const SESSION_BYTES: usize = 256 << 10;
/// A header's entry in its map.
const HEADER_BYTES: usize = 64;
/// A parsed selector takes up to this many times its text, and so do the copies of a proxied request's query.
const PARSED_FACTOR: usize = 64;

/// Charges the connection of an ordinary request to `flow`, if that has room, so that it is not closed meanwhile.
pub fn keep_connection(parts: &Parts, flow: FlowId) -> Option<LongRunning> {
    parts.extensions.get::<Arc<Connection>>()?.begin((flow, Purpose::Session), 0, parts.version == Version::HTTP_2)
}

/// `None` for a request from within the process.
pub fn charge(
    parts: &mut Parts,
    target: &ParsedPath,
    query: &Query,
    flow: FlowId,
) -> Result<Option<LongRunning>, Status> {
    let Some(connection) = parts.extensions.get::<Arc<Connection>>() else { return Ok(None) };
    let query_bytes = parts.uri.query().map_or(0, str::len);
    let purpose = if target.info.verb == Verb::Watch { Purpose::Watch } else { Purpose::Session };
    let is_upgrade = parts.headers.contains_key(header::UPGRADE);
    let bytes = if purpose == Purpose::Watch && !is_upgrade {
        let selector_bytes = query.text("labelSelector").len() + query.text("fieldSelector").len();
        WATCH_BYTES + query_bytes + PARSED_FACTOR * selector_bytes
    } else {
        PARSED_FACTOR * query_bytes
            + if target.info.subresource == "log" && !is_upgrade { LOG_BYTES } else { SESSION_BYTES }
    };
    let header_bytes: usize =
        parts.headers.iter().map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len()).sum();
    let Some(charge) = connection.begin((flow, purpose), bytes + header_bytes, parts.version == Version::HTTP_2) else {
        Refusal::RequestMemory.count();
        let why = "this client has too many watches and streams open, please try again later";
        return Err(Status::new(429, "TooManyRequests", why).retry_after(1));
    };
    if is_upgrade {
        let charge = charge.clone();
        parts.extensions.insert(MessageMemory::new(move |bytes| charge.grow(bytes)));
    }
    Ok(Some(charge))
}
