//! The attempts at a backend's endpoints, with the route's timeouts and retries.

use std::{
    net::SocketAddr,
    pin::{Pin, pin},
    time::Duration,
};

use http::{Request, Response, StatusCode, request::Parts};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Kind, bad_gateway, head_for, hops};
use crate::{
    config::Route,
    proxy::{
        backend::{Backend, Choice, Failure},
        body::{Content, Upload},
        filters::Reply,
    },
};

/// A rolling update can take several endpoints away at once, before the node hears of it.
const MAX_REFUSED: usize = 8;
/// The pause after all endpoints have refused. Their replacements may be in an update that is on its way.
const ENDPOINT_WAIT: Duration = Duration::from_millis(400);
/// For a route without a rule of its own. A request that crashes its server must not go on to all others.
const DEFAULT_RETRIES: u32 = 2;
const MAX_RETRIES: u32 = 16;

pub struct Attempts<'a> {
    pub backend: &'a Backend,
    pub choice: Choice,
    /// Its timeouts and retries apply.
    pub route: &'a Route,
    pub deadline: Option<Instant>,
    pub kind: Kind,
    pub body_size: Option<u64>,
}

pub fn after(timeout: Option<Duration>) -> Option<Instant> {
    timeout.and_then(|timeout| Instant::now().checked_add(timeout))
}

/// `work` is borrowed, since this future would hold an owned one twice.
async fn until<T>(deadline: Option<Instant>, work: Pin<&mut impl Future<Output = T>>) -> Option<T> {
    // A backend that stops causes no event.
    if let Some(deadline) = deadline { timeout_at(deadline, work).await.ok() } else { Some(work.await) }
}

fn reply(failure: Failure) -> Reply {
    match failure {
        Failure::NotProcessed => bad_gateway("no endpoint of the Service accepts the request"),
        Failure::NoResponse => bad_gateway("the backend gave no valid response"),
        Failure::TimedOut => Reply::error(StatusCode::GATEWAY_TIMEOUT, "the backend has not responded in time"),
        Failure::Upload(fault) => fault.into(),
    }
}

impl Attempts<'_> {
    /// Tries endpoints until one responds, and returns its ID too. A request that may have had an effect is repeated
    /// only if it is idempotent or the route says so.
    pub async fn run(
        &self,
        head: &Parts,
        upload: &Upload,
        address: &mut Option<SocketAddr>,
    ) -> Result<(Response<Content>, u64), Reply> {
        let timeouts = &self.route.timeouts;
        let rule = self.route.retry.as_ref();
        let may_repeat = head.method.is_idempotent() || rule.is_some_and(|rule| rule.includes_non_idempotent);
        let mut retries = if may_repeat && hops::may_multiply(head) {
            rule.map_or(DEFAULT_RETRIES, |rule| rule.attempts.min(MAX_RETRIES))
        } else {
            0
        };
        let mut tried = Vec::new();
        let mut refused = 0;
        let mut body = upload.attempt().unwrap_or_default();
        loop {
            let Some(endpoint) = self.backend.choose(self.choice, &tried) else {
                return Err(Reply::error(StatusCode::SERVICE_UNAVAILABLE, "the Service has no ready endpoint"));
            };
            *address = endpoint.address();
            let id = endpoint.id;
            let deadline = after(timeouts.attempt).into_iter().chain(self.deadline).min();
            let request = Request::from_parts(head_for(self.backend, head, self.kind, self.body_size)?, body);
            let outcome =
                until(deadline, pin!(endpoint.send(request, timeouts))).await.unwrap_or(Err(Failure::TimedOut));
            let failure = outcome.as_ref().err().copied();
            let wants_another = match &outcome {
                Err(Failure::NotProcessed) => refused + 1 < MAX_REFUSED,
                _ if retries == 0 => false,
                Ok(response) => rule.is_some_and(|rule| rule.codes.contains(&response.status().as_u16())),
                Err(Failure::NoResponse) => true,
                Err(Failure::TimedOut) => rule.is_some_and(|rule| rule.on_timeout),
                Err(Failure::Upload(_)) => false,
            };
            let has_time = || self.deadline.is_none_or(|deadline| Instant::now() < deadline);
            let Some(next) = (wants_another && has_time()).then(|| upload.attempt()).flatten() else {
                let mut response = outcome.map_err(reply)?;
                response.body_mut().set_deadline(deadline);
                return Ok((response, id));
            };
            drop(outcome);
            body = next;
            tried.push(id);
            let mut pause = rule.map_or(Duration::ZERO, |rule| rule.backoff);
            if failure == Some(Failure::NotProcessed) {
                refused += 1;
            } else {
                retries -= 1;
            }
            if matches!(failure, Some(Failure::NotProcessed | Failure::NoResponse)) && self.backend.has_only(&tried) {
                pause = pause.max(ENDPOINT_WAIT);
            }
            if !pause.is_zero() {
                // The route asks for this delay, or the endpoints do: nothing announces that one accepts again.
                until(self.deadline, pin!(sleep(pause))).await.ok_or_else(|| reply(Failure::TimedOut))?;
            }
        }
    }
}
