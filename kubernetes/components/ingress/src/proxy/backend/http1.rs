//! An HTTP/1 connection to a backend. It has no task: whoever waits for its response drives it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
};

use host::task::Boxed;
use http::{Request, Response};
use hyper::{
    body::Incoming,
    client::conn::{
        TrySendError,
        http1::{Builder, SendRequest},
    },
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;

use super::heads::Repairing;
use crate::proxy::{
    body::RequestBody,
    socket::{BUFFER, BackendSocket},
};

/// nginx limits only their size. About this many cookies fit its buffer of 16k, which charts often set.
const MAX_RESPONSE_HEADERS: usize = 1024;
/// A connection that is still busy after this many turns lets other tasks run.
const MAX_TURNS: usize = 8;

/// It closes when it is dropped, even within an upload.
pub struct Connection {
    sender: SendRequest<RequestBody>,
    /// hyper's future that reads and writes the socket, until that ends.
    transfer: Option<Boxed<hyper::Result<()>>>,
    /// It tells the socket that a response's head comes next.
    awaits_head: Arc<AtomicBool>,
    signal: Arc<Signal>,
    /// It raises `signal`.
    waker: Waker,
}

/// Notes that the connection has work to do.
///
/// hyper passes requests, heads and data through channels, and each wakes its other end. With the task's own waker, the
/// task would be scheduled again for each of them, and the runtime would rouse another thread to take it.
struct Signal(Mutex<State>);

enum State {
    Raised,
    /// The connection is being driven, or its last user has got what it waited for.
    Quiet,
    Awaited(Waker),
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let before = std::mem::replace(&mut *self.0.lock(), State::Raised);
        if let State::Awaited(waker) = before {
            waker.wake();
        }
    }
}

impl Signal {
    /// Lowers the signal once it is raised.
    fn poll_raised(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if matches!(*state, State::Raised) {
            *state = State::Quiet;
            return Poll::Ready(());
        }
        *state = State::Awaited(context.waker().clone());
        Poll::Pending
    }
}

impl Connection {
    pub async fn new(socket: BackendSocket) -> hyper::Result<Self> {
        let awaits_head = Arc::<AtomicBool>::default();
        let socket = TokioIo::new(Repairing::new(socket, awaits_head.clone()));
        let mut builder = Builder::new();
        builder.max_buf_size(BUFFER).max_headers(MAX_RESPONSE_HEADERS);
        builder.preserve_header_case(true).title_case_headers(true);
        let (sender, transfer) = builder.handshake(socket).await?;
        let signal = Arc::new(Signal(Mutex::new(State::Raised)));
        let waker = signal.clone().into();
        Ok(Self { sender, transfer: Some(Box::pin(transfer.with_upgrades())), awaits_head, signal, waker })
    }

    /// The result must be polled through [`Self::drive`], and so must the response's body.
    pub fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<RequestBody>>>> + use<> {
        self.awaits_head.store(true, Relaxed);
        self.sender.try_send_request(request)
    }

    /// Reads and writes the socket until `poll` is ready or there is nothing to do.
    pub(crate) fn drive<T>(
        &mut self,
        context: &Context<'_>,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let own = &mut Context::from_waker(&self.waker);
        for _ in 0..MAX_TURNS {
            let result = poll(own);
            if result.is_ready() || self.signal.poll_raised(context).is_pending() {
                return result;
            }
            // A future that has panicked is not put back either.
            if let Some(mut transfer) = self.transfer.take()
                && transfer.as_mut().poll(own).is_pending()
            {
                self.transfer = Some(transfer);
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Waits for the end of both bodies, and returns whether another request can follow. The context is also woken if
    /// that changes afterwards.
    pub(crate) fn poll_reusable(&mut self, context: &Context<'_>) -> Poll<bool> {
        let _ = self.drive(context, |_| Poll::<()>::Pending);
        match self.transfer {
            Some(_) if self.sender.is_ready() => Poll::Ready(true),
            Some(_) => Poll::Pending,
            None => Poll::Ready(false),
        }
    }
}
