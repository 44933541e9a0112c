//! A request's body: its limits, its buffering, its replay for another attempt, and its copies for mirrors.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, stream::BoxStream};
use hyper::body::{Body, Frame, Incoming};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{Instant, Sleep, sleep, timeout},
};

use super::{
    chunk::{Backlog, Chunk},
    spool::{Spool, Spooled},
};
use crate::proxy::{
    budget::{Account, Charge, Use},
    connection::Connection,
    query::Heads,
};

/// How much of a request's body is kept for another attempt.
const REPLAY_LIMIT: usize = 64 * 1024;
/// How much of a body is buffered if its route sets no limit. ingress-nginx refuses more than 1 MiB then.
const DEFAULT_BUFFER_LIMIT: u64 = 4 << 20;
/// A mirror that falls further behind loses its request, so that it never slows the real one.
const MIRROR_LIMIT: usize = 256 * 1024;
/// How long a client may pause within a body.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the body of a refused request is still read.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);
/// What a client can send ahead of a backend: with HTTP/1 into buffers, and with HTTP/2 into a stream's window.
const HTTP1_BUFFERS: usize = 384 * 1024;
const HTTP2_BUFFERS: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub enum UploadFault {
    #[error("the request's body is too large")]
    TooLarge,
    #[error("the client has stopped sending")]
    Stalled,
    #[error("the request's body is incomplete")]
    Aborted,
    #[error("the proxy's disk has no room for the request's body")]
    NoRoom,
    #[error("the proxy cannot keep the request's body in a temporary file: {0}")]
    Disk(io::ErrorKind),
}

impl From<io::Error> for UploadFault {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoRoom,
            kind => Self::Disk(kind),
        }
    }
}

/// A request's body, which can be sent again while little of it has been read. The default is an empty one.
#[derive(Clone, Default)]
pub struct Upload(Option<Arc<Mutex<Source>>>);

struct Source {
    body: Incoming,
    /// What has been buffered of `body`. Attempts read it first.
    buffered: Option<BoxStream<'static, io::Result<Bytes>>>,
    /// The size of `buffered`, if that is the whole body.
    whole_size: Option<u64>,
    /// What has been read, or `None` if that was too much to keep.
    kept: Option<Vec<Bytes>>,
    kept_size: usize,
    /// Only the latest attempt may read.
    attempt: u32,
    /// Whether the latest attempt's body still exists.
    has_reader: bool,
    /// Present if the rest is discarded after that attempt: whether the client expects `100 Continue`.
    discards: Option<bool>,
    is_http2: bool,
    may_stall: bool,
    stall: Option<Pin<Box<Sleep>>>,
    size: u64,
    limit: u64,
    fault: Option<UploadFault>,
    /// When the backend last took data, or `None` while it waits for the client or the disk.
    taken_at: Option<Instant>,
    is_complete: bool,
    mirrors: Vec<(mpsc::UnboundedSender<Copied>, Arc<Semaphore>)>,
    account: Arc<Account>,
    backlog: Backlog,
    /// With the number of this request on its connection.
    heads: (Arc<Heads>, u64),
    _replay: Charge,
}

/// A chunk with its share of [`MIRROR_LIMIT`], or `None` for the body's end.
type Copied = Option<(Bytes, OwnedSemaphorePermit)>;

impl Upload {
    /// `may_stall` is for gRPC, whose streams are bodies that can be silent for long.
    pub fn new(body: Incoming, connection: &Connection, is_http2: bool, may_stall: bool) -> Self {
        if body.is_end_stream() {
            return Self(None);
        }
        let replay = body.size_hint().exact().map_or(0, |size| size.min(REPLAY_LIMIT as u64) as usize);
        Self(Some(Arc::new(Mutex::new(Source {
            body,
            buffered: None,
            whole_size: None,
            kept: Some(Vec::new()),
            kept_size: 0,
            attempt: 0,
            has_reader: false,
            discards: None,
            is_http2,
            may_stall,
            stall: None,
            size: 0,
            limit: u64::MAX,
            fault: None,
            taken_at: None,
            is_complete: false,
            mirrors: Vec::new(),
            account: connection.account.clone(),
            backlog: Backlog::default(),
            heads: (connection.heads.clone(), connection.heads.current()),
            _replay: connection.account.charge(Use::Upload, replay),
        }))))
    }

    /// A body that grows beyond this fails with [`UploadFault::TooLarge`]. The lowest limit counts.
    pub fn limit(&self, bytes: u64) {
        if let Some(mut source) = self.0.as_ref().map(|shared| shared.lock()) {
            source.limit = source.limit.min(bytes);
        }
    }

    /// Reads the body ahead, and returns its size if it has ended. Otherwise the rest is streamed. It must be called
    /// before [`Self::mirror`] and the attempts.
    ///
    /// `limit` is the route's, where `u64::MAX` allows any size. Under a real limit a body is buffered whole or fails,
    /// since its backend may depend on the length.
    pub async fn buffer(&self, spool: &Arc<Spool>, limit: Option<u64>) -> Result<Option<u64>, UploadFault> {
        let Some(shared) = &self.0 else { return Ok(Some(0)) };
        let may_stream = limit.is_none_or(|limit| limit == u64::MAX);
        let (account, buffers) = {
            let mut source = shared.lock();
            source.kept = None;
            (source.account.clone(), source.buffers())
        };
        let mut spooled = Spooled::new(spool.clone(), account.clone());
        let is_whole = loop {
            let frame = poll_fn(|context| shared.lock().poll_client(context)).await?;
            // An HTTP/1 backend gets no trailers.
            let Some(data) = frame.as_ref().and_then(Frame::data_ref) else { break true };
            let _behind = account.charge_waiting(Use::Upload, data.len(), buffers);
            match spooled.append(data).await.map_err(UploadFault::from) {
                Err(UploadFault::NoRoom) if may_stream => break false,
                appended => appended?,
            }
            if shared.lock().size > limit.unwrap_or(DEFAULT_BUFFER_LIMIT) {
                break false;
            }
        };
        let mut source = shared.lock();
        let size = std::mem::take(&mut source.size);
        source.buffered = Some(spooled.into_stream());
        source.whole_size = is_whole.then_some(size);
        (source.kept, source.kept_size, source.is_complete) = (Some(Vec::new()), 0, size == 0);
        Ok(source.whole_size)
    }

    /// Returns a body that gets what the attempts read. It must be called before the first of them.
    pub fn mirror(&self) -> RequestBody {
        let Some(shared) = &self.0 else { return RequestBody::default() };
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut source = shared.lock();
        source.mirrors.push((sender, Arc::new(Semaphore::new(MIRROR_LIMIT))));
        RequestBody(Reader::Mirror(receiver))
    }

    /// Returns the body from its start, unless that is lost.
    pub fn attempt(&self) -> Option<RequestBody> {
        let Some(shared) = &self.0 else { return Some(RequestBody::default()) };
        let mut source = shared.lock();
        source.kept.as_ref()?;
        source.attempt += 1;
        source.has_reader = true;
        Some(RequestBody(Reader::Attempt { source: shared.clone(), attempt: source.attempt, position: 0 }))
    }

    /// Reads and drops the rest for a while. A client that is reset while it sends would lose the response.
    pub fn discard(self, expects_continue: bool) {
        let Some(shared) = self.0 else { return };
        {
            let mut source = shared.lock();
            let has_ended = source.is_complete || source.whole_size.is_some();
            let has_begun = source.size > 0 || source.buffered.is_some();
            // Reading would ask a client that waits for `100 Continue` to begin.
            if has_ended || source.may_stall || (expects_continue && !has_begun) {
                return;
            }
            source.attempt += 1;
            source.mirrors.clear();
        }
        let reading = async move {
            while let Some(frame) = poll_fn(|context| poll_nonempty(&mut shared.lock().body, context)).await {
                if frame.is_err() {
                    return;
                }
            }
            shared.lock().complete();
        };
        // A client that goes on sending, or stops, causes no event.
        host::task::spawn(timeout(DISCARD_TIMEOUT, reading));
    }

    /// Discards what the latest attempt leaves unread, as that of a backend that responds early does.
    pub(crate) fn discard_after_attempt(self, expects_continue: bool) {
        // The reset of an HTTP/2 stream follows its response.
        let Some(mut source) = self.0.as_ref().map(|shared| shared.lock()).filter(|source| !source.is_http2) else {
            return;
        };
        if source.has_reader {
            source.discards = Some(expects_continue);
        } else {
            drop(source);
            self.clone().discard(expects_continue);
        }
    }

    pub fn fault(&self) -> Option<UploadFault> {
        self.0.as_ref()?.lock().fault
    }

    /// Whether nothing is left to read from the client or the disk.
    pub(crate) fn is_complete(&self) -> bool {
        self.0.as_ref().is_none_or(|shared| shared.lock().is_complete)
    }

    /// Returns since when the proxy waits for the backend, at the earliest `start`, and whether the body has been sent.
    pub(crate) fn waiting_since(&self, start: Instant) -> (Instant, bool) {
        let Some(source) = self.0.as_ref().map(|shared| shared.lock()) else { return (start, true) };
        (source.taken_at.map_or_else(Instant::now, |at| at.max(start)), source.is_complete)
    }
}

impl Source {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, UploadFault>> {
        let Some(buffered) = &mut self.buffered else { return self.poll_client(context) };
        self.taken_at = None;
        let data = ready!(buffered.poll_next_unpin(context)).transpose()?;
        self.taken_at = Some(Instant::now());
        match &data {
            Some(data) => self.note(data)?,
            None if self.whole_size.is_some() => self.complete(),
            None => {
                self.buffered = None;
                return self.poll_client(context);
            }
        }
        Poll::Ready(Ok(data.map(Frame::data)))
    }

    fn poll_client(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, UploadFault>> {
        let Poll::Ready(frame) = poll_nonempty(&mut self.body, context) else {
            self.taken_at = None;
            if self.may_stall {
                return Poll::Pending;
            }
            // A client that stops causes no event.
            ready!(self.stall.get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT))).as_mut().poll(context));
            return Poll::Ready(Err(UploadFault::Stalled));
        };
        (self.stall, self.taken_at) = (None, Some(Instant::now()));
        let frame = frame.transpose().or(Err(UploadFault::Aborted))?;
        match frame.as_ref().map(Frame::data_ref) {
            // hyper reports a stream that was reset without an error code as ended.
            None if self.is_http2 && !self.body.is_end_stream() => return Poll::Ready(Err(UploadFault::Aborted)),
            None => self.complete(),
            Some(None) => {
                self.kept = None;
                self.complete();
            }
            Some(Some(data)) => self.note(data)?,
        }
        Poll::Ready(Ok(frame))
    }

    fn note(&mut self, data: &Bytes) -> Result<(), UploadFault> {
        self.size += data.len() as u64;
        if self.size > self.limit {
            return Err(UploadFault::TooLarge);
        }
        let cost = data.len().max(size_of::<Bytes>());
        self.kept_size = self.kept_size.saturating_add(cost);
        self.kept.take_if(|_| self.kept_size > REPLAY_LIMIT);
        if let Some(kept) = &mut self.kept {
            kept.push(data.clone());
        }
        self.mirrors.retain(|(sender, room)| {
            let permit = room.clone().try_acquire_many_owned(cost as u32);
            permit.is_ok_and(|permit| sender.send(Some((data.clone(), permit))).is_ok())
        });
        // hyper does not ask for the end of a body whose length it knows.
        if self.unread() == Some(0) {
            self.complete();
        }
        Ok(())
    }

    fn complete(&mut self) {
        self.is_complete = true;
        self.mirrors.drain(..).for_each(|(sender, _)| drop(sender.send(None)));
        if !self.is_http2 {
            self.heads.0.end(self.heads.1);
        }
    }

    fn unread(&self) -> Option<u64> {
        self.whole_size.map_or_else(|| self.body.size_hint().exact(), |size| Some(size - self.size))
    }

    fn buffers(&self) -> usize {
        if self.is_http2 { HTTP2_BUFFERS } else { HTTP1_BUFFERS }
    }

    fn chunk(&mut self, data: Bytes) -> Chunk {
        self.backlog.chunk(data, self.unread(), self.buffers(), &self.account, Use::Upload)
    }
}

/// The default is an empty body.
#[derive(Default)]
pub struct RequestBody(Reader);

#[derive(Default)]
enum Reader {
    #[default]
    Empty,
    /// `position` is the number of chunks that this attempt has read.
    Attempt {
        source: Arc<Mutex<Source>>,
        attempt: u32,
        position: usize,
    },
    Mirror(mpsc::UnboundedReceiver<Copied>),
}

impl RequestBody {
    /// The upload that this body is an attempt of.
    pub fn upload(&self) -> Upload {
        match &self.0 {
            Reader::Attempt { source, .. } => Upload(Some(source.clone())),
            Reader::Empty | Reader::Mirror(_) => Upload(None),
        }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let Reader::Attempt { source, attempt, .. } = &self.0 else { return };
        let mut source = source.lock();
        if source.attempt != *attempt {
            return;
        }
        source.has_reader = false;
        if let Some(expects_continue) = source.discards.take() {
            drop(source);
            self.upload().discard(expects_continue);
        }
    }
}

impl Body for RequestBody {
    type Data = Chunk;
    type Error = UploadFault;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Chunk>, UploadFault>>> {
        let (source, attempt, position) = match &mut self.get_mut().0 {
            Reader::Empty => return Poll::Ready(None),
            Reader::Mirror(receiver) => {
                let copied = ready!(receiver.poll_recv(context)).ok_or(UploadFault::Aborted)?;
                return Poll::Ready(copied.map(|(data, _)| Ok(Frame::data(data.into()))));
            }
            Reader::Attempt { source, attempt, position } => (&mut *source.lock(), *attempt, position),
        };
        if source.attempt != attempt {
            return Poll::Ready(Some(Err(UploadFault::Aborted)));
        }
        let frame = match source.kept.as_ref().and_then(|kept| kept.get(*position)) {
            Some(data) => Some(Frame::data(data.clone())),
            None => ready!(source.poll_next(context)).inspect_err(|fault| {
                (source.fault, source.kept) = (Some(*fault), None);
                source.mirrors.clear();
            })?,
        };
        *position += 1;
        Poll::Ready(frame.map(|frame| Ok(frame.map_data(|data| source.chunk(data)))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.0, Reader::Empty)
    }
}

/// Skips the empty frame with which gRPC clients end a stream. hyper would forward it without its END_STREAM flag, and
/// some backends allow only a few such frames on a connection.
fn poll_nonempty(body: &mut Incoming, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
    loop {
        match ready!(Pin::new(&mut *body).poll_frame(context)) {
            Some(Ok(frame)) if frame.data_ref().is_some_and(Bytes::is_empty) => {}
            other => return Poll::Ready(other),
        }
    }
}
