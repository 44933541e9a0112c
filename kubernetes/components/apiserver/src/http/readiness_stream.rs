//! `/readyz?follow` for nodes: one long response in place of a request each second.
//!
//! The response is a line each second, for as long as the server is ready. A frozen or unreachable server cannot end
//! its response, so the worker takes silence as a failure too. All responses share the checks, whatever their number.

use std::time::Duration;

use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, Shared},
    stream,
};
use http::Response;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    body::{self, Body, BoxError},
    path::ParsedPath,
    query::Query,
    watch::CountsItself,
};
use crate::{
    api::{User, Verb},
    authorization::node::node_name,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// A check that began this recently is shared. A failure is noticed later by as much.
const CHECK_AGE_MAX: Duration = Duration::from_millis(100);

pub type Check = Shared<BoxFuture<'static, bool>>;

/// The latest check of the server's readiness, and when it began.
#[derive(Default)]
pub struct SharedCheck(Mutex<Option<(Instant, Check)>>);

impl SharedCheck {
    /// Returns the result of a recent check, or of the one that `check` makes.
    pub fn get<F: Future<Output = bool> + Send + 'static>(&self, check: impl FnOnce() -> F) -> Check {
        let mut latest = self.0.lock();
        latest.take_if(|(began, _)| began.elapsed() >= CHECK_AGE_MAX);
        // In a task of its own, the check does not depend on a client that reads.
        let start =
            || (Instant::now(), host::task::spawn(check()).map(|passed| passed.unwrap_or(false)).boxed().shared());
        latest.get_or_insert_with(start).1.clone()
    }
}

/// Anyone may ask for `/readyz`, but only a node may keep a response open. Others get the ordinary one.
pub fn is_requested(target: &ParsedPath, query: &Query, user: &User) -> bool {
    let info = &target.info;
    info.path == "/readyz" && info.verb == Verb::Get && query.find("follow").is_some() && node_name(user).is_some()
}

/// The response of a server that is ready. It ends when `is_ready` fails, and with `end`.
pub fn response(
    is_ready: impl Fn() -> Check + Send + 'static,
    end: impl Future<Output = ()> + Send + 'static,
) -> Response<Body> {
    let later = stream::unfold(is_ready, |is_ready| async move {
        // Nothing happens while the server stays ready, and the line shows that it is not frozen.
        sleep(INTERVAL).await;
        let has_passed = is_ready().await;
        has_passed.then_some(((), is_ready))
    });
    let lines = stream::iter([()]).chain(later).take_until(end);
    let frames = lines.map(|()| Ok::<_, BoxError>(Frame::data(Bytes::from_static(b"ok\n"))));
    let mut response = body::response(200, "text/plain; charset=utf-8", "");
    *response.body_mut() = StreamBody::new(frames).boxed_unsync();
    response.extensions_mut().insert(CountsItself);
    response
}

#[cfg(test)]
mod tests {
    use std::{
        future::pending,
        sync::{
            Arc,
            atomic::{AtomicU32, Ordering::Relaxed},
        },
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn responses_share_their_checks_and_end_with_the_first_that_fails() {
        let shared = Arc::new(SharedCheck::default());
        let checks = Arc::new(AtomicU32::new(0));
        let began = Instant::now();
        let counted = checks.clone();
        let is_ready = move || shared.get(|| std::future::ready(counted.fetch_add(1, Relaxed) < 2));
        let bodies = (0..100).map(|_| response(is_ready.clone(), pending()).into_body().collect());
        for body in futures::future::join_all(bodies).await {
            assert_eq!(body.unwrap().to_bytes(), "ok\nok\nok\n");
        }
        assert_eq!((checks.load(Relaxed), began.elapsed().as_secs()), (3, 3));
    }
}
