//! Runs file system calls, which may never return, off the async runtime.
//!
//! A call cannot be cancelled, and tokio's blocking pool is finite, is shared with the rest of the process, and delays
//! its exit. So each call gets a thread of its own, and the calls for one path take turns: a path that hangs holds one
//! call, however often it is tried. The callers that wait for their turn can be cancelled.

use std::{
    any::Any,
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, Semaphore, SemaphorePermit, oneshot};

/// They are static because the threads outlive a kubelet that is restarted within the process.
///
/// A call has two threads with four memory mappings each, and the process aborts when it has 65,530 mappings. The limits
/// keep it below that, and are as high as that allows: once hung calls have reached one, all others wait.
static CALLS: Queue = Queue::new(4096);
static MEASUREMENTS: Queue = Queue::new(1024);

/// A call and its result without their types. Threads and channels take much code, which is then compiled only once.
type Call = Box<dyn FnOnce() -> Outcome + Send>;
type Outcome = Box<dyn Any + Send>;

/// A lock for each path, which exists while someone refers to it.
pub struct Locks<L>(Mutex<BTreeMap<PathBuf, Weak<L>>>);

impl<L: Default> Locks<L> {
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    pub fn of(&self, path: impl AsRef<Path>) -> Arc<L> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(path.as_ref()).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(path.as_ref().to_owned(), Arc::downgrade(&lock));
        lock
    }
}

/// A call that blocks. It is called once, [`without_descriptors`]: it must not use or return a descriptor of the process,
/// wake an async task, or use `/proc/self/fd`. It is no `FnOnce`, so that what it captures, such as the last reference
/// to a connection, is dropped on a thread that has the descriptors.
pub trait Work<T, E>: FnMut() -> Result<T, E> + Send + 'static {}

impl<T, E, F: FnMut() -> Result<T, E> + Send + 'static> Work<T, E> for F {}

/// Runs `work` after the earlier calls for `path`. Once it has begun, it continues when the future is dropped.
pub async fn on_path<T, E>(path: &Path, mut work: impl Work<T, E>) -> Result<T, E>
where
    T: Send + 'static,
    E: From<io::Error> + Send + 'static,
{
    with_descriptors(path, move || without_descriptors(&mut work)).await
}

/// Like [`on_path`], for work that needs the process's descriptors. It is not for volumes.
pub async fn with_descriptors<T, E>(path: &Path, work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<io::Error> + Send + 'static,
{
    CALLS.run(path, work).await
}

/// Like [`on_path`], in a queue of its own: counting the files of a large volume must not delay its containers.
pub async fn measure<T: Send + 'static>(path: &Path, mut work: impl Work<T, io::Error>) -> io::Result<T> {
    MEASUREMENTS.run(path, move || without_descriptors(&mut work)).await
}

/// Runs `work` on a thread that shares no file descriptors with the process but the standard three, and waits for it.
///
/// Not even SIGKILL ends a thread whose request a FUSE server has read and not answered. If that thread shared the
/// descriptors, the process's ports and locks would stay taken, and it could not be started again.
fn without_descriptors<T: Send, E: From<io::Error> + Send>(work: &mut impl Work<T, E>) -> Result<T, E> {
    let mut result = None;
    detach(&mut || result = Some(work()))?;
    result.expect("the thread has returned from the call")
}

fn detach(work: &mut (dyn FnMut() + Send)) -> io::Result<()> {
    let detached = || {
        // SAFETY: this closes only copies in a new table of this thread, which uses none of them. Before Linux 5.9 it
        // fails, and the table stays shared.
        unsafe { libc::syscall(libc::SYS_close_range, libc::STDERR_FILENO + 1, u32::MAX, libc::CLOSE_RANGE_UNSHARE) };
        work();
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("kubelet-disk".into()).spawn_scoped(scope, detached)?;
        thread.join().map_err(|_| io::Error::other("a file system call has panicked"))
    })
}

/// Whether a call of [`on_path`] is running.
pub fn is_busy(path: &Path) -> bool {
    CALLS.turns.of(path).try_lock().is_err()
}

/// Calls that take turns by path, and of which a limited number run at a time.
struct Queue {
    turns: Locks<tokio::sync::Mutex<()>>,
    slots: Semaphore,
}

impl Queue {
    const fn new(slots: usize) -> Self {
        Self { turns: Locks::new(), slots: Semaphore::const_new(slots) }
    }

    async fn run<T, E>(&'static self, path: &Path, work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<io::Error> + Send + 'static,
    {
        let outcome = self.call(path, Box::new(|| Box::new(work()))).await?;
        *outcome.downcast().expect("the outcome is that of this call")
    }

    async fn call(&'static self, path: &Path, work: Call) -> io::Result<Outcome> {
        let lock = self.turns.of(path);
        let (mut sender, result) = oneshot::channel();
        if let Some(turn) = lock.clone().try_lock_owned().ok().zip(self.slots.try_acquire().ok()) {
            start(turn, work, sender)?;
        } else {
            // A task of its own waits, because a caller that is not being polled would get the turn and never pass it on.
            host::task::spawn(async move {
                let turn = tokio::select! {
                    biased;
                    () = sender.closed() => return,
                    (turn, Ok(slot)) = async { (lock.lock_owned().await, self.slots.acquire().await) } => (turn, slot),
                };
                if let Err(error) = start(turn, work, sender) {
                    tracing::warn!(%error, "cannot start a thread for a file system call");
                }
            });
        }
        result.await.map_err(|_| io::Error::other("a file system call has panicked or got no thread"))
    }
}

fn start(
    turn: (OwnedMutexGuard<()>, SemaphorePermit<'static>),
    work: Call,
    sender: oneshot::Sender<Outcome>,
) -> io::Result<()> {
    let runtime = tokio::runtime::Handle::current();
    std::thread::Builder::new().name("kubelet-disk".into()).spawn(move || {
        // The work may hold the last reference to something whose destructor needs the runtime.
        let _context = runtime.enter();
        let result = work();
        drop(turn);
        let _ = sender.send(result);
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{
        net::TcpListener,
        os::fd::AsRawFd,
        sync::{
            atomic::{AtomicUsize, Ordering},
            mpsc,
        },
    };

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_path_that_hangs_takes_one_thread_and_holds_up_no_other() {
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        let share = Path::new("/share");
        let (resume, stalled) = mpsc::channel::<()>();
        let count = || io::Result::Ok(STARTED.fetch_add(1, Ordering::SeqCst));
        assert!(on_path(share, move || stalled.recv().map_err(io::Error::other)).now_or_never().is_none());
        for _ in 0..1000 {
            assert!(on_path(share, count).now_or_never().is_none());
        }
        assert!(is_busy(share));
        assert_eq!(on_path(Path::new("/disk"), count).await.unwrap(), 0);
        assert_eq!(measure(share, count).await.unwrap(), 1);

        resume.send(()).unwrap();
        assert_eq!(on_path(share, count).await.unwrap(), 2);
        assert!(!is_busy(share));
    }

    #[tokio::test]
    async fn many_paths_that_hang_take_a_limited_number_of_threads() {
        static QUEUE: Queue = Queue::new(2);
        let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
        let hang = |number: usize| {
            let started = started.clone();
            let (resume, stalled) = mpsc::channel::<()>();
            let work = move || started.send((number, resume)).map(|()| stalled.recv()).map_err(io::Error::other);
            Box::pin(async move { QUEUE.run(Path::new(&number.to_string()), work).await })
        };
        for number in 0..100 {
            assert!(hang(number).now_or_never().is_none());
        }
        let mut last = hang(100);
        assert!((&mut last).now_or_never().is_none());
        let hung = [starts.recv().await.unwrap(), starts.recv().await.unwrap()];
        assert_eq!(hung[0].0 + hung[1].0, 1);
        drop(hung);
        assert_eq!(starts.recv().await.unwrap().0, 100);
        last.await.unwrap().unwrap_err();
    }

    #[tokio::test]
    async fn a_caller_that_is_not_polled_holds_up_no_other() {
        let path = Path::new("/unpolled");
        let (resume, stalled) = mpsc::channel::<()>();
        assert!(on_path(path, move || stalled.recv().map_err(io::Error::other)).now_or_never().is_none());
        let mut unpolled = Box::pin(on_path(path, || io::Result::Ok(())));
        assert!((&mut unpolled).now_or_never().is_none());
        resume.send(()).unwrap();
        on_path(path, || io::Result::Ok(())).await.unwrap();
    }

    #[tokio::test]
    async fn a_call_holds_no_port_of_the_process() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let link = format!("/proc/thread-self/fd/{}", listener.as_raw_fd());
        let holds_port = move || io::Result::Ok(Path::new(&link).is_symlink());
        assert!(!measure(Path::new("/port"), holds_port.clone()).await.unwrap());
        assert!(!on_path(Path::new("/port"), holds_port.clone()).await.unwrap());
        assert!(with_descriptors(Path::new("/port"), holds_port).await.unwrap());
    }

    #[tokio::test]
    async fn a_connection_that_only_a_call_refers_to_is_closed() {
        let (captured, mut peer) = tokio::net::UnixStream::pair().unwrap();
        on_path(Path::new("/connection"), move || io::Result::Ok(captured.as_raw_fd())).await.unwrap();
        assert_eq!(tokio::io::AsyncReadExt::read(&mut peer, &mut [0]).await.unwrap(), 0);
    }

    #[test]
    fn a_call_that_hangs_does_not_delay_the_exit() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (_resume, stalled) = mpsc::channel::<()>();
        let hang = on_path(Path::new("/exit"), move || stalled.recv().map_err(io::Error::other));
        assert!(runtime.block_on(async { hang.now_or_never() }).is_none());
        // This would wait for a thread of the blocking pool.
        drop(runtime);
        assert!(is_busy(Path::new("/exit")));
    }
}
