//! Keeps work whose size a user chooses off the threads that serve everyone, and bounds its CPU time and memory.
//!
//! A request starts on the runtime's shared threads, and most end there. Code that is about to do something costly
//! calls one of this module's functions, and from then on [`Budget::run`] polls the request on a blocking thread:
//!
//! | before | call |
//! |---|---|
//! | computing | [`offload`], [`offload_for`] |
//! | decoding an object that is kept across an await | [`reserve`], [`reserve_for`], [`reserve_for_body`] |
//! | reading a list from the store | [`read_list`] |
//! | buffering a request body | [`buffer`] |
//! | waiting under a timeout that fails open, or for a lock that all flows share | [`in_own_task`] |
//!
//! A request has a thread only during a poll, not while it waits for the store or a webhook. If one is slow on the
//! shared threads all the same, the next requests of its flow are offloaded from their start.
//!
//! The functions do nothing outside a request, or on a single-threaded runtime such as that of the simulation.

mod backlog;
mod clock;
pub mod connections;
mod pool;
#[cfg(test)]
mod tests;
pub mod unsent;

use std::{
    future::poll_fn,
    hash::Hash,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use schema::{codec::footprint, interrupt};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{Notify, OwnedSemaphorePermit},
};
use tokio_util::task::AbortOnDropHandle;

pub use self::{
    backlog::Backlog,
    pool::{FlowId, Pool},
};
use self::{
    clock::{Stopwatch, thread_cpu_time},
    pool::{Flow, Permit},
    unsent::Owner,
};
use crate::api::Status;

/// Builds with debug assertions are unoptimized, and about this much slower.
const SLOWDOWN: u32 = if cfg!(debug_assertions) { 10 } else { 1 };
/// The CPU time that one request may take.
pub const CPU_TIME_MAX: Duration = Duration::from_secs(10).saturating_mul(SLOWDOWN);
/// A poll on the shared threads that computes for longer than this marks its flow as slow.
const SHARED_POLL_MAX: Duration = Duration::from_millis(10).saturating_mul(SLOWDOWN);
/// Work on more bytes than this is offloaded.
pub const SHARED_BYTES_MAX: usize = 32 << 10;
/// Up to this length, a document without aliases is not worth measuring.
pub const UNMEASURED_BYTES_MAX: usize = 4 << 10;
/// An object with a larger footprint needs a reservation, and so does a list with more bytes.
const UNRESERVED_MAX: usize = 512 << 10;
/// About the most that a page of the store has. A list with more in memory competes with decoded objects.
pub const PAGE_BYTES: usize = 8 << 20;
/// A list reserves less than its flow has, so that its client can write large objects while it reads the list.
const LIST_RESERVATION_MAX: usize = footprint::MAX * 5 / 8;
const REQUESTS_PER_FLOW_MAX: usize = 256;

tokio::task_local! {
    static CURRENT: Arc<Budget>;
}

/// What one request uses of the [`Pool`]. Dropping it releases all of that.
pub struct Budget {
    pool: Arc<Pool>,
    flow: Membership,
    /// Takes the place of `flow` for threads and for the number of requests, if this one reads or renews a Lease.
    lease_queue: Option<Membership>,
    wants_offload: AtomicBool,
    is_offloaded: AtomicBool,
    /// Whether the request has timed out or its client is gone.
    is_abandoned: AtomicBool,
    /// Whether a computation was interrupted for lack of CPU time.
    is_exhausted: AtomicBool,
    /// The CPU time of the offloaded polls that have ended.
    cpu_time: Mutex<Duration>,
    /// Each reservation of memory holds a clone.
    reservations: Arc<()>,
    kept: Mutex<Vec<Reservation>>,
    /// The memory of a list of up to [`PAGE_BYTES`].
    page: Mutex<Option<OwnedSemaphorePermit>>,
    /// The footprint that is reserved for the decoded body.
    body_footprint: AtomicUsize,
}

struct Membership {
    id: FlowId,
    /// Set when the request first needs the pool.
    joined: OnceLock<Arc<Flow>>,
}

impl Membership {
    fn new(id: FlowId) -> Membership {
        Membership { id, joined: OnceLock::new() }
    }

    fn join(&self, pool: &Pool) -> &Flow {
        self.joined.get_or_init(|| pool.flow(self.id))
    }
}

/// Memory that is reserved until this is dropped.
#[derive(Default)]
#[must_use]
pub struct Reservation {
    permit: Option<Permit>,
    _counted: Option<Arc<()>>,
}

impl Reservation {
    /// Keeps the memory reserved until the request ends.
    pub fn keep(self) {
        if self.permit.is_some() {
            let _ = CURRENT.try_with(|budget| budget.kept.lock().push(self));
        }
    }
}

impl Budget {
    pub fn new(pool: &Arc<Pool>, flow_id: FlowId) -> Arc<Budget> {
        Budget::with_queue(pool, flow_id, None)
    }

    /// The budget for reading or renewing a Lease. It does not queue behind the flow's other requests, because a busy
    /// controller would lose its leadership.
    pub fn for_lease(pool: &Arc<Pool>, flow_id: FlowId) -> Arc<Budget> {
        Budget::with_queue(pool, flow_id, Some(pool.id((flow_id, "lease queue"))))
    }

    fn with_queue(pool: &Arc<Pool>, flow_id: FlowId, lease_queue: Option<FlowId>) -> Arc<Budget> {
        Arc::new(Budget {
            pool: pool.clone(),
            flow: Membership::new(flow_id),
            lease_queue: lease_queue.map(Membership::new),
            wants_offload: AtomicBool::new(false),
            is_offloaded: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
            is_exhausted: AtomicBool::new(false),
            cpu_time: Mutex::default(),
            reservations: Arc::default(),
            kept: Mutex::default(),
            page: Mutex::default(),
            body_footprint: AtomicUsize::new(0),
        })
    }

    /// Rejects a new request if its flow has too many costly ones in progress.
    pub fn admit(&self) -> Result<(), Status> {
        if self.pool.requests(self.queue().id) < REQUESTS_PER_FLOW_MAX { Ok(()) } else { Err(too_many_requests()) }
    }

    /// Rejects a request while too many responses of its flow wait to be read.
    pub fn check_unsent(&self) -> Result<(), Status> {
        let why = "too many responses wait for this client to read them, please try again later";
        let has_room = self.pool.unsent.has_room(self.queue().id);
        if has_room { Ok(()) } else { Err(Status::new(429, "TooManyRequests", why).retry_after(1)) }
    }

    /// To whom the response is charged.
    pub fn owner(&self) -> Owner {
        Owner { flow: self.queue().id, has_reservation: self.has_reservation() }
    }

    fn has_reservation(&self) -> bool {
        self.page.lock().is_some() || !self.kept.lock().is_empty()
    }

    fn flow(&self) -> &Flow {
        self.flow.join(&self.pool)
    }

    fn queue(&self) -> &Membership {
        self.lease_queue.as_ref().unwrap_or(&self.flow)
    }

    /// Runs `work` within this budget, and calls `on_offload` when it leaves the shared threads. Task-local values of
    /// the caller do not reach it. Dropping the future interrupts a poll that is in progress.
    pub async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        mut work: BoxFuture<'static, T>,
        on_offload: impl FnOnce(),
    ) -> Result<T, Status> {
        if is_single_threaded() {
            return Ok(work.await);
        }
        if let Some(output) = poll_fn(|cx| self.poll_shared(&mut work, cx)).await {
            return Ok(output);
        }
        on_offload();
        let abandon = Abandon(self);
        let output = Box::pin(self.run_offloaded(work)).await;
        std::mem::forget(abandon);
        output
    }

    /// Like [`run`](Self::run), for a part of a response body. A body is not polled while its client does not read, and
    /// would keep the thread that it has waited for.
    pub async fn run_for_body<T: Send + 'static>(self: Arc<Self>, work: BoxFuture<'static, T>) -> Result<T, Status> {
        if is_single_threaded() {
            return Ok(work.await);
        }
        spawn(Box::pin(async move { self.run(work, || {}).await })).await
    }

    /// Polls `work` on this thread. The result is `None` if it must be offloaded instead.
    fn poll_shared<T>(self: &Arc<Self>, work: &mut BoxFuture<'static, T>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        if self.wants_offload.load(Ordering::Relaxed) || self.pool.is_slow(self.queue().id) {
            return Poll::Ready(None);
        }
        let stopwatch = Stopwatch::start();
        let poll = CURRENT.sync_scope(self.clone(), || work.as_mut().poll(cx));
        if stopwatch.exceeds(SHARED_POLL_MAX) {
            self.queue().join(&self.pool).mark_slow();
        }
        poll.map(Some)
    }

    async fn run_offloaded<T: Send + 'static>(self: &Arc<Self>, mut work: BoxFuture<'static, T>) -> Result<T, Status> {
        self.wants_offload.store(true, Ordering::Relaxed);
        self.is_offloaded.store(true, Ordering::Relaxed);
        let woken = Arc::new(Woken(Notify::new()));
        loop {
            let thread = self.queue().join(&self.pool).threads.take(1).await;
            let (budget, waker) = (self.clone(), Waker::from(woken.clone()));
            let polled = tokio::task::spawn_blocking(move || {
                let _thread = thread;
                (budget.poll_offloaded(&mut work, &waker), work)
            });
            let poll;
            (poll, work) = polled.await.map_err(|error| match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_cancelled) => Status::new(503, "ServiceUnavailable", "the server is shutting down"),
            })?;
            match poll {
                _ if self.is_exhausted.load(Ordering::Relaxed) => {
                    let limit = self.pool.cpu_time_max;
                    return Err(too_large(&format!("it needs more than {limit:?} of CPU time")));
                }
                Poll::Ready(output) => return Ok(output),
                Poll::Pending => woken.0.notified().await,
            }
        }
    }

    fn poll_offloaded<T>(self: &Arc<Self>, work: &mut BoxFuture<'static, T>, waker: &Waker) -> Poll<T> {
        let (budget, began) = (self.clone(), thread_cpu_time());
        let left = self.pool.cpu_time_max.saturating_sub(*self.cpu_time.lock());
        let is_over = move || {
            let is_exhausted = thread_cpu_time() - began >= left;
            budget.is_exhausted.store(is_exhausted, Ordering::Relaxed);
            is_exhausted || budget.is_abandoned.load(Ordering::Relaxed)
        };
        let poll = || CURRENT.sync_scope(self.clone(), || work.as_mut().poll(&mut Context::from_waker(waker)));
        let poll = interrupt::when(is_over, poll);
        *self.cpu_time.lock() += thread_cpu_time() - began;
        poll
    }

    async fn reserve(&self, bytes: usize) -> Reservation {
        // An object beyond the limit may be stored already, and must stay usable.
        let (flow, bytes) = (self.flow(), bytes.min(footprint::MAX) as u32);
        let permit = match flow.memory.try_take(bytes) {
            Some(permit) => permit,
            None if Arc::strong_count(&self.reservations) > 1 => flow.overdrafts.take(1).await,
            None => self.pool.unsent.reclaim_for(self.flow.id, flow.memory.take(bytes)).await,
        };
        Reservation { permit: Some(permit), _counted: Some(self.reservations.clone()) }
    }
}

/// Interrupts the request when it is dropped.
struct Abandon<'a>(&'a Budget);

impl Drop for Abandon<'_> {
    fn drop(&mut self) {
        self.0.is_abandoned.store(true, Ordering::Relaxed);
    }
}

/// The waker of offloaded work. It remembers a wake-up that comes during a poll.
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

fn is_single_threaded() -> bool {
    Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread
}

fn current() -> Option<Arc<Budget>> {
    CURRENT.try_with(Arc::clone).ok()
}

/// Moves the current request off the shared threads.
pub async fn offload() {
    poll_fn(|cx| match current() {
        Some(budget) if !budget.is_offloaded.load(Ordering::Relaxed) => {
            budget.wants_offload.store(true, Ordering::Relaxed);
            cx.waker().wake_by_ref();
            Poll::Pending
        }
        _ => Poll::Ready(()),
    })
    .await
}

/// Offloads the current request if it is about to work on many bytes.
pub async fn offload_for(bytes: usize) {
    if bytes > SHARED_BYTES_MAX {
        offload().await;
    }
}

/// Runs `work`, which must compute little, on the shared threads. A flow decides how long its offloaded requests wait
/// for a thread, and that time must neither count towards a timeout nor be spent with a lock that other flows need.
pub async fn in_own_task<T: Send + 'static>(work: BoxFuture<'static, T>) -> T {
    if current().is_none() { work.await } else { spawn(work).await }
}

async fn spawn<T: Send + 'static>(work: BoxFuture<'static, T>) -> T {
    let error = match AbortOnDropHandle::new(host::task::spawn(work)).await {
        Ok(output) => return output,
        Err(error) => error,
    };
    if error.is_panic() {
        std::panic::resume_unwind(error.into_panic());
    }
    // The runtime is shutting down, and drops this request too.
    std::future::pending().await
}

/// If the [`footprint`] is large, offloads the current request and waits until there is memory for it.
///
/// A request may hold two reservations that one step made after the other, such as for its body and the stored object.
/// With a third, or with a lock, it could wait for itself.
pub async fn reserve(footprint: usize) -> Reservation {
    match (footprint > UNRESERVED_MAX).then(current).flatten() {
        Some(budget) => {
            offload().await;
            Box::pin(budget.reserve(footprint)).await
        }
        None => Reservation::default(),
    }
}

/// Like [`reserve`], for a stored value.
pub async fn reserve_for(json: &[u8]) -> Reservation {
    if json.len() <= UNMEASURED_BYTES_MAX {
        return Reservation::default();
    }
    offload_for(json.len()).await;
    reserve(footprint::of_json(json)).await
}

/// Like [`reserve`], until the request ends. The audit log and the handler both decode the body, and share this.
pub async fn reserve_for_body(footprint: usize) {
    if current().is_some_and(|budget| budget.body_footprint.fetch_max(footprint, Ordering::Relaxed) < footprint) {
        reserve(footprint).await.keep();
    }
}

/// Reads the start of a list, and reserves its `bytes` until the request ends. They are known only afterwards, so a
/// flow's reads of one `resource` take turns.
pub async fn read_list<T>(
    resource: impl Hash,
    read: impl Future<Output = Result<T, Status>>,
    bytes: impl FnOnce(&T) -> usize,
) -> Result<T, Status> {
    let Some(budget) = current() else { return read.await };
    let of_resource = budget.pool.flow(budget.pool.id((budget.flow.id, resource)));
    let _turn = of_resource.lists.acquire().await;
    let list = read.await?;
    let bytes = bytes(&list);
    if bytes > PAGE_BYTES {
        Box::pin(budget.reserve(bytes.min(LIST_RESERVATION_MAX))).await.keep();
    } else if bytes > UNRESERVED_MAX {
        let page = budget.flow().pages.clone().acquire_many_owned(bytes as u32);
        let page = Box::pin(budget.pool.unsent.reclaim_for(budget.flow.id, page)).await;
        *budget.page.lock() = Some(page.expect("it is never closed"));
    }
    Ok(list)
}

/// The current request's budget if it has reserved memory, which stays reserved until the last clone is dropped.
pub fn with_reservation() -> Option<Arc<Budget>> {
    current().filter(|budget| budget.has_reservation())
}

/// Accounts for more bytes of the current request's body. It fails instead of waiting, because unread HTTP/2 streams
/// would fill their connection's window, and so stall the requests that they wait for.
pub fn buffer(bytes: usize) -> Result<Reservation, Status> {
    let Some(budget) = current() else { return Ok(Reservation::default()) };
    let (flow, bytes) = (budget.flow(), bytes as u32);
    let permit = flow.bodies.try_take(bytes).or_else(|| flow.spare_bodies.try_take(bytes));
    let permit = permit.ok_or_else(too_many_requests)?;
    Ok(Reservation { permit: Some(permit), _counted: None })
}

/// Fails if a computation of the current request may have been cut short. Nothing may be written after that: a policy
/// that ignores its failures would count as passed.
pub fn check() -> Result<(), Status> {
    if interrupt::is_requested() { Err(Status::timeout("the request was interrupted", 0)) } else { Ok(()) }
}

pub fn too_large(why: &str) -> Status {
    Status::new(413, "RequestEntityTooLarge", format!("Request entity too large: {why}"))
}

fn too_many_requests() -> Status {
    let why = "too many large or costly requests are in progress, please try again later";
    Status::new(429, "TooManyRequests", why).retry_after(1)
}
