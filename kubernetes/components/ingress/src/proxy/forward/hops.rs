//! Counts how often a request has passed a proxy of Rudder, so that routes that forward to each other end with an error.

use http::{HeaderName, HeaderValue, StatusCode, request::Parts};

use crate::proxy::filters::Reply;

const HEADER: HeaderName = HeaderName::from_static("x-rudder-hops");
/// The header's value after each pass that is allowed.
const COUNTS: [&str; 8] = ["1", "2", "3", "4", "5", "6", "7", "8"];

/// The earlier passes. They are kept in the request's extensions, since a route may change any header.
#[derive(Clone, Copy)]
struct Hops(usize);

fn earlier(head: &Parts) -> usize {
    head.extensions.get().map_or(0, |Hops(count)| *count)
}

/// Anyone's count is believed, since a loop may lead through a pod or a load balancer with any address. With a false
/// one, a client can fail its own request, or keep it from being mirrored and retried.
pub fn read(head: &mut Parts) -> Result<(), Reply> {
    let Some(count) = head.headers.get(HEADER).and_then(|value| value.to_str().ok()?.parse().ok()) else {
        return Ok(());
    };
    if count >= COUNTS.len() {
        return Err(Reply::error(StatusCode::LOOP_DETECTED, "routes forward this request to each other"));
    }
    head.extensions.insert(Hops(count));
    Ok(())
}

pub fn write(head: &mut Parts) {
    head.headers.insert(HEADER, HeaderValue::from_static(COUNTS[earlier(head)]));
}

/// Whether the request may be retried and mirrored. In a loop, each pass would multiply it.
pub fn may_multiply(head: &Parts) -> bool {
    earlier(head) < 2
}
