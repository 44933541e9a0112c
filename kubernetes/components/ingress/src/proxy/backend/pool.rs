//! The idle HTTP/1 connections of an endpoint.

use std::{
    future::poll_fn,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{task::coop::unconstrained, time::Instant};

use super::http1::Connection;
use crate::proxy::workers::PerWorker;

/// A connection is not used again after this time. It is below the 2 to 5 s after which common servers close theirs,
/// since a POST that crosses such a close cannot be repeated.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Pool {
    /// The most recently used one is last.
    idle: Mutex<PerWorker<Idle>>,
    /// An idle connection wakes it when the backend closes it or sends data.
    sweeper: Waker,
}

struct Idle {
    connection: Connection,
    since: Instant,
}

impl Idle {
    fn is_usable(&mut self, waker: &Waker) -> bool {
        self.connection.poll_reusable(&Context::from_waker(waker)) == Poll::Ready(true)
            && self.since.elapsed() < IDLE_TIMEOUT
    }
}

impl Pool {
    pub fn new() -> Arc<Self> {
        Arc::new_cyclic(|pool| Self {
            idle: Mutex::default(),
            sweeper: Arc::new(Sweeper { pool: pool.clone(), is_due: AtomicBool::new(false) }).into(),
        })
    }

    pub fn take(&self) -> Option<Connection> {
        let mut latest_first = std::iter::from_fn(|| self.idle.lock().own().pop());
        latest_first.find_map(|mut idle| idle.is_usable(Waker::noop()).then_some(idle.connection))
    }

    /// Keeps the connection for another request. If it is still busy with a body, it first gets a task for that.
    pub fn release(self: Arc<Self>, mut connection: Connection) {
        match connection.poll_reusable(&Context::from_waker(&self.sweeper)) {
            Poll::Ready(true) => self.idle.lock().own().push(Idle { connection, since: Instant::now() }),
            Poll::Ready(false) => {}
            Poll::Pending => {
                host::task::spawn(async move {
                    poll_fn(|context| connection.poll_reusable(context)).await;
                    self.release(connection);
                });
            }
        }
    }

    /// Closes the connections that cannot be used again.
    pub fn sweep(&self) {
        self.idle.lock().all().for_each(|list| list.retain_mut(|idle| idle.is_usable(&self.sweeper)));
    }
}

/// Sweeps in a task, since a waker may be called under any lock.
struct Sweeper {
    pool: Weak<Pool>,
    is_due: AtomicBool,
}

impl Wake for Sweeper {
    fn wake(self: Arc<Self>) {
        if self.pool.strong_count() > 0 && !self.is_due.swap(true, SeqCst) {
            // With the runtime's limit on a task's reads, many closed connections would take many sweeps.
            host::task::spawn(unconstrained(async move {
                self.is_due.store(false, SeqCst);
                if let Some(pool) = self.pool.upgrade() {
                    pool.sweep();
                }
            }));
        }
    }
}
