//! Resets an HTTP/2 stream whose client accepts none of its data while the connection's other streams move.
//!
//! hyper does not poll the body of such a stream, so the limit is kept around the stream's task.

use std::{
    cell::RefCell,
    pin::{Pin, pin},
    sync::{Arc, Weak},
    task::{Poll, ready},
    time::Duration,
};

use hyper::rt::Executor;
use tokio::time::{Sleep, sleep};

use crate::proxy::budget::Charge;

tokio::task_local! {
    static BACKLOG: RefCell<Weak<Charge>>;
}

/// Names the charge of the unwritten data of the stream that this task serves, if it serves one.
pub(super) fn watch(backlog: &Arc<Charge>) {
    let _ = BACKLOG.try_with(|watched| watched.replace(Arc::downgrade(backlog)));
}

/// Runs the streams of a client's connection, each with this limit.
#[derive(Clone, Copy)]
pub struct StallLimit(pub Duration);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StallLimit {
    fn execute(&self, stream: F) {
        // Each future around it would hold another copy of the large one.
        host::task::spawn(BACKLOG.scope(RefCell::default(), until_stalled(Box::pin(stream), self.0)));
    }
}

async fn until_stalled(stream: impl Future<Output = ()>, limit: Duration) {
    let mut stream = pin!(stream);
    let mut seen = (Weak::new(), 0);
    let mut timer = None::<Pin<Box<Sleep>>>;
    std::future::poll_fn(|context| {
        if stream.as_mut().poll(context).is_ready() {
            return Poll::Ready(());
        }
        loop {
            let Some(backlog) = BACKLOG.with(|watched| watched.borrow().upgrade()) else { return Poll::Pending };
            if let Some(timer) = &mut timer {
                ready!(timer.as_mut().poll(context));
                if seen.0.as_ptr() == Arc::as_ptr(&backlog) && seen.1 == backlog.written() {
                    return Poll::Ready(());
                }
            }
            // A client that stops causes no event.
            (seen, timer) = ((Arc::downgrade(&backlog), backlog.written()), Some(Box::pin(sleep(limit))));
        }
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use bytes::Bytes;
    use futures::{StreamExt as _, stream};
    use http::{Request, Response};
    use http_body_util::StreamBody;
    use hyper::{body::Frame, server::conn::http2, service::service_fn};
    use hyper_util::rt::TokioIo;

    use super::{super::chunk::Backlog, *};
    use crate::proxy::budget::{Budget, Use};

    #[tokio::test]
    async fn a_stalled_stream_is_reset_and_a_silent_one_is_not() {
        let account = Budget::new().open();
        let (near, far) = tokio::io::duplex(1 << 16);
        let service = service_fn(move |request: Request<_>| {
            let account = account.clone();
            let mut backlog = Backlog::default();
            let chunks = stream::repeat(Bytes::from(vec![0; 1000])).take(request.uri().path()[1..].parse().unwrap());
            let chunks = chunks.map(move |data| Frame::data(backlog.chunk(data, None, 0, &account, Use::Download)));
            async {
                Response::builder().body(StreamBody::new(chunks.chain(stream::pending()).map(Ok::<_, Infallible>)))
            }
        });
        let server = http2::Builder::new(StallLimit(Duration::from_millis(50)));
        tokio::spawn(server.serve_connection(TokioIo::new(far), service));
        let (mut sender, connection) =
            h2::client::Builder::new().initial_window_size(1500).handshake::<_, Bytes>(near).await.unwrap();
        tokio::spawn(connection);
        let mut get =
            |chunks| sender.send_request(Request::get(format!("http://a/{chunks}")).body(()).unwrap(), true).unwrap();
        let mut silent = get(1);
        let mut stalled = get(5);

        let reason = std::future::poll_fn(|context| stalled.1.poll_reset(context)).await;
        assert_eq!(reason.unwrap(), h2::Reason::CANCEL);
        assert!(std::future::poll_fn(|context| Poll::Ready(silent.1.poll_reset(context))).await.is_pending());
    }
}
