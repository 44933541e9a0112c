//! Streams that watchers share.
//!
//! Watchers join the client's newest stream, unless it has an unanswered progress request. Each has a bounded queue.
//! One whose queue is full is taken off the stream, so that it holds up no other; when it has emptied the queue it
//! comes back, and goes on from the revision it has reached.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use prost::Message as _;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    watch_client::WatchClient, watch_request::RequestUnion,
};
use tokio::{
    sync::mpsc::{self, error::TrySendError},
    task::AbortHandle,
};
use tokio_stream::{StreamExt as _, wrappers::UnboundedReceiverStream};
use tonic::{Code, Request, Status, metadata::MetadataValue};

use super::position::ALL;
use crate::{Error, LocalStream, LocalWatch, connection::Route, endpoint::Member, identity::Token};

/// How many responses wait for a watcher that is slow.
const QUEUE: usize = 32;
/// On a shared stream, a watcher is also slow if more than this many bytes wait for it.
const QUEUE_BYTES: usize = 16 << 20;
/// On a stream with one watcher, a response needs a free place in the queue for each this many bytes.
const PLACE_BYTES: usize = 16 << 10;

/// Why a stream ended.
#[derive(Debug, Clone)]
pub(super) enum Broken {
    /// Another stream may do better.
    Resumable(Error),
    /// It would end the same way.
    ForGood(Error),
}

/// The stream that watchers join.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    current: Mutex<Option<Arc<Stream>>>,
}

#[derive(Debug)]
pub(super) struct Stream {
    pub target: Arc<Member>,
    pub token: Token,
    /// It has one watcher, for which it waits when that is slow.
    is_alone: bool,
    /// None: it is closed.
    watchers: Mutex<Option<Watchers>>,
    reason: OnceLock<Broken>,
    reader: OnceLock<AbortHandle>,
}

#[derive(Debug)]
struct Watchers {
    /// Not bounded: a watcher has at most one request of each kind on its way.
    requests: mpsc::UnboundedSender<WatchRequest>,
    queues: HashMap<i64, Queue>,
    /// Those that the server has not answered yet, in the order of their requests.
    pending: VecDeque<i64>,
    next_id: i64,
    /// Progress requests without a response so far. A server need not answer them all.
    progress_requests: u64,
}

#[derive(Debug)]
struct Queue {
    sender: mpsc::Sender<WatchResponse>,
    /// The sizes of the responses that were waiting at the last push, oldest first.
    sizes: VecDeque<usize>,
}

impl Queue {
    /// Returns false if the queue is full.
    fn push(&mut self, response: WatchResponse) -> bool {
        let waiting = QUEUE - self.sender.capacity();
        self.sizes.drain(..self.sizes.len().saturating_sub(waiting));
        if self.sizes.iter().sum::<usize>() > QUEUE_BYTES {
            return false;
        }
        self.sizes.push_back(response.encoded_len());
        !matches!(self.sender.try_send(response), Err(TrySendError::Full(_)))
    }
}

/// A watcher's place on a stream. Dropping it takes the watcher off.
#[derive(Debug)]
pub(super) struct Subscription {
    pub stream: Arc<Stream>,
    id: i64,
    pub responses: mpsc::Receiver<WatchResponse>,
}

fn message(request: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(request) }
}

impl Hub {
    /// Puts a watcher on the stream, or on a new one.
    pub(super) fn join(&self, route: &Route, token: Token, create: WatchCreateRequest, alone: bool) -> Subscription {
        if alone {
            return Stream::open(route, token, create, true, None).1;
        }
        let mut current = self.current.lock();
        let open = current.as_ref().filter(|stream| stream.token.is_same(&token));
        if let Some(joined) = open.and_then(|stream| stream.join(&create)) {
            return joined;
        }
        let (stream, subscription) = Stream::open(route, token, create, false, None);
        *current = Some(stream);
        subscription
    }
}

impl Stream {
    /// A stream with its first watcher.
    fn open(
        route: &Route,
        token: Token,
        create: WatchCreateRequest,
        is_alone: bool,
        local: Option<Arc<dyn LocalWatch>>,
    ) -> (Arc<Stream>, Subscription) {
        let (requests, to_send) = mpsc::unbounded_channel();
        let watchers =
            Watchers { requests, queues: HashMap::new(), pending: VecDeque::new(), next_id: 1, progress_requests: 0 };
        let stream = Arc::new(Stream {
            target: route.target(),
            token,
            is_alone,
            watchers: Mutex::new(Some(watchers)),
            reason: OnceLock::new(),
            reader: OnceLock::new(),
        });
        let subscription = stream.join(&create).expect("nobody has closed it yet");
        let reader = tokio::spawn(read(stream.clone(), route.clone(), to_send, local));
        stream.reader.get_or_init(|| reader.abort_handle());
        (stream, subscription)
    }

    /// None: it is closed, or a progress notification may be on its way. etcd sends that notification behind queued events,
    /// so it can arrive after the new watcher's creation, and would claim that the watcher has all events of its history.
    fn join(self: &Arc<Stream>, create: &WatchCreateRequest) -> Option<Subscription> {
        let mut watchers = self.watchers.lock();
        let watchers = watchers.as_mut().filter(|watchers| watchers.progress_requests == 0)?;
        let id = watchers.next_id;
        watchers.next_id += 1;
        let (queue, responses) = mpsc::channel(QUEUE);
        let create = WatchCreateRequest { watch_id: id, ..create.clone() };
        watchers.requests.send(message(RequestUnion::CreateRequest(create))).ok()?;
        watchers.queues.insert(id, Queue { sender: queue, sizes: VecDeque::new() });
        watchers.pending.push_back(id);
        Some(Subscription { stream: self.clone(), id, responses })
    }

    /// Why there is nothing more. None: the watcher was too slow.
    pub fn reason(&self) -> Option<Broken> {
        self.reason.get().cloned()
    }

    /// Ends it for all its watchers, who go elsewhere.
    pub fn close(&self, reason: Broken) {
        self.reason.get_or_init(|| reason);
        *self.watchers.lock() = None;
        if let Some(reader) = self.reader.get() {
            reader.abort();
        }
    }

    fn leave(&self, id: i64) {
        let mut watchers = self.watchers.lock();
        let Some(open) = watchers.as_mut() else { return };
        open.remove(id);
        if open.queues.is_empty() {
            *watchers = None;
            if let Some(reader) = self.reader.get() {
                reader.abort();
            }
        }
    }

    fn only_queue(&self) -> Option<mpsc::Sender<WatchResponse>> {
        let watchers = self.watchers.lock();
        watchers
            .as_ref()
            .filter(|_| self.is_alone)
            .and_then(|watchers| Some(watchers.queues.values().next()?.sender.clone()))
    }

    /// Hands a response to those whom it is for.
    fn dispatch(&self, mut response: WatchResponse) {
        let mut watchers = self.watchers.lock();
        let Some(watchers) = watchers.as_mut() else { return };
        if response.created {
            // A server that refuses a watcher does not tell which; the answers have the order of the requests.
            let first = watchers.pending.pop_front();
            if response.watch_id == ALL {
                response.watch_id = first.unwrap_or(ALL);
            }
        } else if response.watch_id == ALL {
            watchers.progress_requests = watchers.progress_requests.saturating_sub(1);
            // To one that is not created yet it says nothing: what it asked for is still to come.
            let is_created = |id: &i64| !watchers.pending.contains(id);
            let ids: Vec<i64> = watchers.queues.keys().copied().filter(is_created).collect();
            ids.into_iter().for_each(|id| watchers.hand_over(id, response.clone()));
            return;
        }
        let (id, is_last) = (response.watch_id, response.canceled);
        watchers.hand_over(id, response);
        if is_last {
            watchers.queues.remove(&id);
        }
    }
}

impl Watchers {
    fn hand_over(&mut self, id: i64, response: WatchResponse) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        if !queue.push(response) {
            tracing::debug!(id, "a watcher is slow, and comes back later");
            self.remove(id);
        }
    }

    fn remove(&mut self, id: i64) {
        if self.queues.remove(&id).is_some() {
            // Fails when the stream has ended, and the watcher with it.
            let _ = self.requests.send(message(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id })));
        }
    }
}

impl Subscription {
    /// A watcher on a stream of its own to the member in this process.
    pub fn local(route: &Route, token: Token, create: WatchCreateRequest, member: Arc<dyn LocalWatch>) -> Subscription {
        Stream::open(route, token, create, true, Some(member)).1
    }

    /// Asks the server to say how far it is.
    pub fn request_progress(&self) {
        if let Some(watchers) = self.stream.watchers.lock().as_mut() {
            watchers.progress_requests += 1;
            // Fails when the stream has ended, which the watcher finds out by itself.
            let _ = watchers.requests.send(message(RequestUnion::ProgressRequest(WatchProgressRequest {})));
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.stream.leave(self.id);
    }
}

async fn read(
    stream: Arc<Stream>,
    route: Route,
    requests: mpsc::UnboundedReceiver<WatchRequest>,
    local: Option<Arc<dyn LocalWatch>>,
) {
    let mut request = Request::new(UnboundedReceiverStream::new(requests));
    // A member that has lost its leader shall end the stream, so that we go to one that has not.
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    let ended = async {
        let mut responses: LocalStream<WatchResponse> = match local {
            Some(member) => member.watch(request.map(|requests| Box::pin(requests.map(Ok)) as LocalStream<_>))?,
            None => {
                let connection = stream.token.connection(stream.target.channel.clone());
                let mut client = WatchClient::new(connection).max_decoding_message_size(route.answer_bytes_max());
                Box::pin(client.watch(request).await?.into_inner())
            }
        };
        while let Some(response) = responses.try_next().await? {
            stream.target.works();
            match stream.only_queue() {
                Some(queue) => enqueue(&queue, response).await,
                None => stream.dispatch(response),
            }
        }
        Ok(())
    };
    let reason = match ended.await {
        Ok(()) => Broken::Resumable(Error::Unreachable("the watch stream was closed".to_string())),
        Err(status) => broken(status, &route, &stream.token),
    };
    route.give_up(&stream.target);
    stream.close(reason);
}

/// Waits for the only watcher of a stream. A large response waits until the queue is empty, so that the stream reads
/// ahead by a few MiB at most.
async fn enqueue(queue: &mpsc::Sender<WatchResponse>, response: WatchResponse) {
    let places = response.encoded_len().div_ceil(PLACE_BYTES).clamp(1, QUEUE);
    // Fails when the watcher has gone, and the stream with it.
    if let Some(place) = queue.reserve_many(places).await.ok().and_then(|mut places| places.next()) {
        place.send(response);
    }
}

/// Broken connections and members that go down have many codes; what another attempt cannot mend has few.
fn broken(status: Status, route: &Route, token: &Token) -> Broken {
    let for_good = matches!(
        status.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::Unimplemented
    );
    let error = Error::from(status);
    let is_stale = route.is_stale(token, &error);
    if for_good && !is_stale { Broken::ForGood(error) } else { Broken::Resumable(error) }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Waker},
        time::Duration,
    };

    use tokio::time::Instant;

    use super::*;
    use crate::Client;

    #[test]
    fn a_stream_reads_ahead_by_a_bounded_number_of_bytes() {
        for size in (0..23).map(|power| 1_usize << power) {
            let (queue, _responses) = mpsc::channel(QUEUE);
            let response = WatchResponse { cancel_reason: "x".repeat(size), ..WatchResponse::default() };
            let mut context = Context::from_waker(Waker::noop());
            let fits = |_: &usize| pin!(enqueue(&queue, response.clone())).poll(&mut context).is_ready();
            let queued = (0..=QUEUE).take_while(fits).count();
            assert!(queued >= 1 && queued * size <= 5 << 20, "{queued} responses of {size} bytes");
            assert!(size >= PLACE_BYTES || queued == QUEUE, "{queued} responses of {size} bytes");
        }
    }

    #[test]
    fn the_queue_of_a_shared_stream_is_bounded_by_bytes() {
        for (size, expected) in [(100, QUEUE), (1 << 20, 16), (2 * QUEUE_BYTES, 1)] {
            let (sender, mut responses) = mpsc::channel(QUEUE);
            let mut queue = Queue { sender, sizes: VecDeque::new() };
            let response = WatchResponse { cancel_reason: "x".repeat(size), ..WatchResponse::default() };
            assert_eq!((0..=QUEUE).take_while(|_| queue.push(response.clone())).count(), expected);
            responses.try_recv().unwrap();
            assert!(queue.push(response));
        }
    }

    /// The test never yields after the first join, so no stream tries to connect.
    #[tokio::test]
    async fn a_watcher_does_not_get_progress_that_was_requested_before_it_joined() {
        let client = Client::connect(["http://127.0.0.1:1"]).unwrap();
        let token = client.route().token(Instant::now() + Duration::from_secs(1)).await.unwrap();
        let join = || {
            let create = WatchCreateRequest { start_revision: 5, ..WatchCreateRequest::default() };
            let mut joined = client.watches().join(client.route(), token.clone(), create, false);
            joined.stream.dispatch(WatchResponse { watch_id: joined.id, created: true, ..WatchResponse::default() });
            assert!(joined.responses.try_recv().unwrap().created);
            joined
        };
        let progress = WatchResponse { watch_id: ALL, ..WatchResponse::default() };

        let mut first = join();
        first.request_progress();
        let mut second = join();
        first.stream.dispatch(progress.clone());
        assert!(first.responses.try_recv().is_ok());
        assert!(second.responses.try_recv().is_err());

        second.request_progress();
        second.stream.dispatch(progress);
        assert!(Arc::ptr_eq(&join().stream, &second.stream), "an answered request does not split the stream");
    }
}
