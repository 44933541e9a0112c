//! Keeps waiting requests from stalling the others on their HTTP/2 connection.
//!
//! A request's body is not read while it waits for a seat or is held back, and so takes a part of the connection's
//! window. Once that is full, the client can send no body at all, not even that of its Lease. A window for all streams
//! would let each connection hold 256 MiB, so a request that would fill the window is rejected instead.

use std::{collections::HashMap, pin::pin, sync::Arc, task::Poll};

use http::{header, request::Parts};
use parking_lot::Mutex;

use super::{Rejection, hash};

pub const STREAM_WINDOW: u32 = 256 << 10;
pub const CONNECTION_WINDOW: u32 = 4 << 20;
const BYTES_MAX: u32 = CONNECTION_WINDOW / 2;
/// The limit for a namespace that has no body waiting. A controller serves many namespaces over one connection.
const BYTES_MAX_FOR_FIRST: u32 = CONNECTION_WINDOW / 4 * 3;

/// A request extension: the unread bytes of an HTTP/2 connection's waiting requests, by the hash of their namespace.
#[derive(Clone, Default)]
pub struct WaitingBodies(Arc<Mutex<HashMap<u64, u32>>>);

/// Counts a body until it is dropped.
struct Charge {
    bodies: WaitingBodies,
    namespace: u64,
    bytes: u32,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut all = self.bodies.0.lock();
        let left = all.remove(&self.namespace).unwrap_or(self.bytes) - self.bytes;
        if left > 0 {
            all.insert(self.namespace, left);
        }
    }
}

/// A body of unknown length is not counted. It can stall only its own client.
fn charge(parts: &Parts, namespace: &str) -> Result<Option<Charge>, Rejection> {
    let Some(bodies) = parts.extensions.get::<WaitingBodies>() else { return Ok(None) };
    let length = parts.headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    let Some(length @ 1..) = length else { return Ok(None) };
    let namespace = hash(namespace);
    let bytes = length.min(u64::from(STREAM_WINDOW)) as u32;
    let mut all = bodies.0.lock();
    let limit = if all.contains_key(&namespace) { BYTES_MAX } else { BYTES_MAX_FOR_FIRST };
    if all.values().sum::<u32>() + bytes > limit {
        return Err(Rejection::ConnectionFull);
    }
    *all.entry(namespace).or_default() += bytes;
    Ok(Some(Charge { bodies: bodies.clone(), namespace, bytes }))
}

/// Awaits a request's `turn`. If that does not come at once, its connection must have room for the unread body.
pub async fn wait_with_body<T>(
    parts: &Parts,
    namespace: &str,
    turn: impl Future<Output = Result<T, Rejection>>,
) -> Result<T, Rejection> {
    let mut turn = pin!(turn);
    if let Poll::Ready(result) = futures::poll!(&mut turn) {
        return result;
    }
    let _charge = charge(parts, namespace)?;
    turn.await
}

/// The seconds for `Retry-After` of a request that got no seat.
///
/// client-go gives up after ten retries. A request that may not wait here must wait about as long in its client, or
/// the rest of a burst fails while its first part is still queued. A Lease would expire meanwhile.
pub fn retry_after(why: &Rejection, is_lease: bool) -> u32 {
    if *why == Rejection::ConnectionFull && !is_lease { rand::random_range(5..=15) } else { 1 }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use http::Request;

    use super::*;

    #[tokio::test]
    async fn a_namespace_that_fills_its_connection_leaves_room_for_others() {
        let bodies = WaitingBodies::default();
        let request = Request::post("/").header(header::CONTENT_LENGTH, "1000000").extension(bodies.clone());
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let flood: Vec<_> = (0..20).filter_map(|_| charge(&parts, "flood").ok()).collect();
        let others: Vec<_> = (0..20).filter_map(|number| charge(&parts, &format!("n{number}")).ok()).collect();
        assert_eq!((flood.len(), others.len()), (8, 4));
        assert_eq!(wait_with_body(&parts, "flood", ready(Ok(1))).await, Ok(1), "it need not wait");
        drop((flood, others));
        assert!(bodies.0.lock().is_empty());
    }

    #[tokio::test]
    async fn the_retries_of_a_body_without_room_outlast_those_that_wait() {
        let request = Request::post("/").header(header::CONTENT_LENGTH, "1000000").extension(WaitingBodies::default());
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let _waiting: Vec<_> = (0..8).map(|_| charge(&parts, "a").unwrap()).collect();
        let why = wait_with_body(&parts, "a", pending::<Result<(), Rejection>>()).await.unwrap_err();
        assert!((0..10).map(|_| retry_after(&why, false)).sum::<u32>() >= 50);
        assert_eq!(retry_after(&why, true), 1, "a Lease cannot wait");
        assert_eq!(retry_after(&Rejection::TimeOut, false), 1, "it has waited already");
    }
}
