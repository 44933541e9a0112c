//! Keeps a request's seat while the server is still producing its body: a long list, or a watch's initial events.

use std::{
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::Response;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Frame};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{
    body::{Body, BoxError},
    watch::InitialEvents,
};
use crate::{flow_control::Seat, metrics::Refusal};

/// Waits for the response to a long-running request, which has no deadline. Releases its seat after `limit`.
pub async fn hold_until_response<F: Future>(seat: &mut Option<Seat>, response: F, limit: Duration) -> F::Output {
    let mut response = pin!(response);
    if seat.is_some() {
        match timeout(limit, response.as_mut()).await {
            Ok(response) => return response,
            Err(_) => *seat = None,
        }
    }
    response.await
}

/// Releases the seat of a watch when its initial events are sent, or `limit` after the request `began`. If they are
/// large, the watch is aborted like a list that the client does not read.
pub fn hold_for_initial_events(
    seat: Option<Seat>,
    mut response: Response<Body>,
    began: Instant,
    limit: Duration,
) -> Response<Body> {
    let Some(InitialEvents { sent, are_large }) = response.extensions_mut().remove() else { return response };
    host::task::spawn(async move {
        let _ = timeout(limit.saturating_sub(began.elapsed()), sent.cancelled()).await;
        drop(seat);
    });
    if are_large { response.map(|body| hold_for_list(None, body, limit)) } else { response }
}

/// Releases the seat of a list when its body is sent, or after `limit`. A body that the client does not read for
/// `limit` is aborted, which frees its pages.
pub fn hold_for_list(seat: Option<Seat>, body: Body, limit: Duration) -> Body {
    if body.size_hint().exact().is_some() {
        return body;
    }
    let state = Arc::new(Mutex::new(State { body: Some(body), seat, unread_since: Some(Instant::now()) }));
    // The body is not polled while the client does not read, so the timeouts need a task.
    let timeouts = AbortOnDropHandle::new(host::task::spawn(enforce(state.clone(), limit)));
    ListBody { state, _timeouts: timeouts }.boxed_unsync()
}

struct State {
    /// `None` once it is aborted.
    body: Option<Body>,
    seat: Option<Seat>,
    /// `None` while the client is waiting for the server.
    unread_since: Option<Instant>,
}

async fn enforce(state: Arc<Mutex<State>>, limit: Duration) {
    sleep(limit).await;
    state.lock().seat = None;
    loop {
        let deadline = {
            let mut state = state.lock();
            let now = Instant::now();
            let deadline = state.unread_since.unwrap_or(now) + limit;
            if deadline <= now {
                Refusal::Deadline.count();
                state.body = None;
                return;
            }
            deadline
        };
        sleep_until(deadline).await;
    }
}

struct ListBody {
    state: Arc<Mutex<State>>,
    _timeouts: AbortOnDropHandle<()>,
}

impl hyper::body::Body for ListBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let mut state = self.state.lock();
        let Some(body) = &mut state.body else {
            return Poll::Ready(Some(Err("the client did not read the list within the request timeout".into())));
        };
        let frame = Pin::new(body).poll_frame(cx);
        state.unread_since = frame.is_ready().then(Instant::now);
        frame
    }
}

impl Drop for ListBody {
    fn drop(&mut self) {
        // The aborted task drops its reference only later, and the client's next request may need the seat.
        self.state.lock().seat = None;
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt, stream};
    use http_body_util::StreamBody;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_list_is_aborted_only_if_the_client_stops_reading() {
        const LIMIT: Duration = Duration::from_secs(60);
        let pages = stream::repeat(()).then(|()| async {
            sleep(3 * LIMIT).await;
            Ok::<_, BoxError>(Frame::data(Bytes::from("page")))
        });
        let mut body = hold_for_list(None, StreamBody::new(pages).boxed_unsync(), LIMIT);
        for _ in 0..5 {
            sleep(LIMIT / 2).await;
            assert!(body.frame().await.unwrap().is_ok());
        }
        sleep(2 * LIMIT).await;
        assert!(body.frame().await.unwrap().is_err());
    }
}
