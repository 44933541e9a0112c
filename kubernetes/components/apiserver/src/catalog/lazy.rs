//! Values that are compiled at first use, so that a CRD without objects takes little memory.

use std::{
    fmt,
    ops::Deref,
    sync::{Arc, OnceLock},
};

use tokio::runtime::{Handle, RuntimeFlavor};

/// A larger input takes more than about a millisecond to compile.
const INLINE_BYTES_MAX: usize = 32 << 10;

pub struct Lazy<T> {
    value: OnceLock<T>,
    compile: Box<dyn Fn() -> T + Send + Sync>,
    input_bytes: usize,
}

impl<T> Lazy<T> {
    pub fn new(input_bytes: usize, compile: impl Fn() -> T + Send + Sync + 'static) -> Arc<Lazy<T>> {
        Arc::new(Lazy { value: OnceLock::new(), compile: Box::new(compile), input_bytes })
    }

    #[cfg(test)]
    pub(crate) fn is_compiled(&self) -> bool {
        self.value.get().is_some()
    }
}

impl<T> Deref for Lazy<T> {
    type Target = T;

    /// A thread that compiles a large input, or waits for that, first hands its other tasks to another thread.
    fn deref(&self) -> &T {
        let get = || self.value.get_or_init(&self.compile);
        let is_shared = || Handle::try_current().is_ok_and(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread);
        match self.value.get() {
            Some(value) => value,
            None if self.input_bytes > INLINE_BYTES_MAX && is_shared() => tokio::task::block_in_place(get),
            None => get(),
        }
    }
}

impl<T> fmt::Debug for Lazy<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(if self.value.get().is_some() { "compiled" } else { "not compiled" })
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_large_input_is_compiled() {
        let lazy = Lazy::new(INLINE_BYTES_MAX + 1, || {
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            receiver.recv_timeout(Duration::from_secs(60)).is_ok()
        });
        assert!(tokio::spawn(async move { **lazy }).await.unwrap());
    }
}
