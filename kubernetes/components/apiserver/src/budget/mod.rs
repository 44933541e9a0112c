//! Charges a request's memory to the [`account`], and keeps work whose size a user chooses off the shared threads.
//!
//! A request [enters](Budget::enter) with the bytes of its body or of a list's page. It starts on the runtime's shared
//! threads, and most end there. After an offload, [`Budget::run`] polls it on a blocking thread, which it has only
//! during a poll, not while it waits for the store or a webhook.
//!
//! | before | call |
//! |---|---|
//! | computing | [`offload`], [`offload_for`] |
//! | decoding an object that is kept across an await | [`reserve_decoded`], [`reserve_for`], [`reserve_for_body`] |
//! | reading from the store | [`reserve`], [`read`], [`page_read`] |
//! | keeping what could be read again | [`keep_spare`] |
//! | waiting under a timeout that fails open, or for a lock that all flows share | [`in_own_task`] |
//!
//! The functions do nothing outside a request, or on a single-threaded runtime such as that of the simulation.

mod account;
pub mod connections;
mod pool;
#[cfg(test)]
mod tests;
pub mod unsent;

use std::{
    future::poll_fn,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use schema::{codec::footprint, interrupt};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{Notify, OwnedSemaphorePermit},
};
use tokio_util::task::AbortOnDropHandle;

use self::account::Turn;
pub use self::{
    account::{FlowId, Purpose, Reservation},
    pool::Pool,
};
use crate::api::Status;

/// Work on more bytes than this is offloaded, and so is that on an object with a larger footprint than the next.
pub const SHARED_BYTES_MAX: usize = 32 << 10;
const SHARED_FOOTPRINT_MAX: usize = 512 << 10;
/// What each request is charged for its own state and a small object.
const REQUEST_BYTES: usize = 64 << 10;
/// A write has its object decoded, as a copy for admission or field management, and encoded for the store.
const COPIES: usize = 3;
/// About how much of a list is read from the store at a time.
pub const PAGE_BYTES: usize = 2 << 20;

tokio::task_local! {
    static CURRENT: Arc<Budget>;
}

/// Memory that is reserved until this is dropped. `None` if there was nothing to reserve.
pub type Reserved = Option<Arc<Reservation>>;

/// What one request uses of the [`Pool`]. Dropping it releases all of that.
pub struct Budget {
    pool: Arc<Pool>,
    flow: FlowId,
    purpose: Purpose,
    wants_offload: AtomicBool,
    is_offloaded: AtomicBool,
    /// Whether the request has timed out or its client is gone.
    is_abandoned: AtomicBool,
    kept: Mutex<Vec<Arc<Reservation>>>,
    overdraft: Mutex<Weak<Reservation>>,
    /// The footprint that is reserved for the decoded body.
    body_footprint: AtomicUsize,
}

impl Budget {
    pub fn new(pool: &Arc<Pool>, flow: FlowId, purpose: Purpose) -> Arc<Budget> {
        Arc::new(Budget {
            pool: pool.clone(),
            flow,
            purpose,
            wants_offload: AtomicBool::new(false),
            is_offloaded: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
            kept: Mutex::default(),
            overdraft: Mutex::default(),
            body_footprint: AtomicUsize::new(0),
        })
    }

    fn keep(&self, reservation: Option<Reservation>) -> bool {
        reservation.map(|reservation| self.kept.lock().push(Arc::new(reservation))).is_some()
    }

    /// Reserves the memory that the request starts with. Returns false if it would have to wait.
    pub fn try_enter(&self, bytes: usize) -> bool {
        self.keep(self.pool.account.try_take((self.flow, self.purpose), Turn::New, REQUEST_BYTES + bytes))
    }

    /// Waits for that memory. Returns false if too many requests of the flow wait already.
    pub async fn enter(&self, bytes: usize) -> bool {
        self.keep(self.pool.account.take((self.flow, self.purpose), Turn::New, REQUEST_BYTES + bytes).await)
    }

    /// Releases the request's memory. If its response still uses that, it is charged as output from now on.
    pub fn respond(&self, is_still_used: bool) {
        let kept = std::mem::take(&mut *self.kept.lock());
        let bytes = kept.iter().map(|reservation| reservation.bytes()).sum();
        self.keep(is_still_used.then(|| self.pool.account.charge((self.flow, Purpose::Output), bytes)));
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
        if self.wants_offload.load(Ordering::Relaxed) {
            return Poll::Ready(None);
        }
        CURRENT.sync_scope(self.clone(), || work.as_mut().poll(cx)).map(Some)
    }

    async fn run_offloaded<T: Send + 'static>(self: &Arc<Self>, mut work: BoxFuture<'static, T>) -> Result<T, Status> {
        self.is_offloaded.store(true, Ordering::Relaxed);
        let woken = Arc::new(Woken(Notify::new()));
        loop {
            let thread = self.pool.thread(self.flow).await;
            let budget = self.clone();
            let waker = Waker::from(woken.clone());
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
                Poll::Ready(output) => return Ok(output),
                Poll::Pending => woken.0.notified().await,
            }
        }
    }

    fn poll_offloaded<T>(self: &Arc<Self>, work: &mut BoxFuture<'static, T>, waker: &Waker) -> Poll<T> {
        let budget = self.clone();
        let poll = || CURRENT.sync_scope(self.clone(), || work.as_mut().poll(&mut Context::from_waker(waker)));
        interrupt::when(move || budget.is_abandoned.load(Ordering::Relaxed), poll)
    }

    fn try_reserve(&self, bytes: usize) -> Reserved {
        let taken = self.pool.account.try_take((self.flow, self.purpose), Turn::More, bytes);
        taken.map(Arc::new).or_else(|| self.overdraft.lock().upgrade())
    }

    async fn wait_for(&self, bytes: usize) -> Reserved {
        // This gives up the seat, which other flows can use meanwhile.
        offload().await;
        let taken = Arc::new(self.pool.account.take((self.flow, self.purpose), Turn::More, bytes).await?);
        if taken.is_overdraft() {
            *self.overdraft.lock() = Arc::downgrade(&taken);
        }
        Some(taken)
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

/// Waits for more memory for the current request. The caller must hold no lock that other requests need.
pub async fn reserve(bytes: usize) -> Reserved {
    let budget = (bytes > REQUEST_BYTES).then(current).flatten()?;
    match budget.try_reserve(bytes) {
        None => Box::pin(budget.wait_for(bytes)).await,
        reserved => reserved,
    }
}

/// Like [`reserve`], for an object with this [`footprint`]. A large one also offloads the request.
pub async fn reserve_decoded(footprint: usize) -> Reserved {
    if footprint > SHARED_FOOTPRINT_MAX {
        offload().await;
    }
    reserve(COPIES * footprint).await
}

/// Like [`reserve_decoded`], for a stored value.
pub async fn reserve_for(json: &[u8]) -> Reserved {
    offload_for(json.len()).await;
    reserve_decoded(footprint::of_json(json)).await
}

/// Like [`reserve_decoded`], until the response. The audit log and the handler both decode the body, and share this.
pub async fn reserve_for_body(footprint: usize) {
    if let Some(budget) = current().filter(|it| it.body_footprint.fetch_max(footprint, Ordering::Relaxed) < footprint) {
        let reserved = reserve_decoded(footprint).await;
        budget.kept.lock().extend(reserved);
    }
}

/// Reads one object, whose `bytes` are known only afterwards, and reserves them until the response. If there is no room,
/// the request waits without the object, and reads it again.
pub async fn read<T, F>(read: impl Fn() -> F, bytes: impl FnOnce(&T) -> usize) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    let found = read().await?;
    let bytes = bytes(&found);
    let Some(budget) = (bytes > REQUEST_BYTES).then(current).flatten() else { return Ok(found) };
    if let Some(reserved) = budget.try_reserve(bytes) {
        budget.kept.lock().push(reserved);
        return Ok(found);
    }
    drop(found);
    let reserved = Box::pin(budget.wait_for(bytes)).await;
    budget.kept.lock().extend(reserved);
    read().await
}

/// Waits until the flow may read another page of unknown size. The holder must not wait for memory or for a client.
pub async fn page_read(queue: &str) -> Option<OwnedSemaphorePermit> {
    let budget = current()?;
    Some(budget.pool.page_read(budget.flow, queue).await)
}

/// Reserves bytes that the current request can do without. Returns false if they are better left to others.
pub fn keep_spare(bytes: usize) -> bool {
    current().is_none_or(|budget| budget.keep(budget.pool.account.take_spare((budget.flow, budget.purpose), bytes)))
}

/// Replaces what the current request has reserved by the bytes that its list has turned out to take.
pub fn settle(bytes: usize) {
    if let Some(budget) = current() {
        let _estimate = std::mem::take(&mut *budget.kept.lock());
        budget.keep(Some(budget.pool.account.charge((budget.flow, budget.purpose), REQUEST_BYTES + bytes)));
    }
}

/// The memory of all requests and responses in progress.
pub fn in_flight() -> usize {
    current().map_or(0, |budget| budget.pool.account.in_flight())
}

/// Fails if a computation of the current request may have been cut short. Nothing may be written after that: a policy
/// that ignores its failures would count as passed.
pub fn check() -> Result<(), Status> {
    if interrupt::is_requested() { Err(Status::timeout("the request was interrupted", 0)) } else { Ok(()) }
}

pub fn too_large(why: &str) -> Status {
    Status::new(413, "RequestEntityTooLarge", format!("Request entity too large: {why}"))
}
