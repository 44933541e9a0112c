//! The kubelet's own async runtime. The kubelet reads and writes small files on the node's disk without leaving its
//! runtime, so if that disk hangs, it must not take the threads of the API server and the network with it.

use std::{io, sync::OnceLock};

use tokio::runtime::{Builder, Runtime};
use tokio_util::task::AbortOnDropHandle;

const THREADS: usize = 2;

/// Runs `kubelet` on that runtime until it ends or the future is dropped.
pub async fn run<E>(kubelet: impl Future<Output = Result<(), E>> + Send + 'static) -> Result<(), E>
where
    E: From<io::Error> + Send + 'static,
{
    // It is never shut down: the shared informers that the kubelet has started outlive a restart of the kubelet.
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    let runtime = match RUNTIME.get() {
        Some(runtime) => runtime,
        None => {
            let new =
                Builder::new_multi_thread().worker_threads(THREADS).thread_name("kubelet").enable_all().build()?;
            if let Err(spare) = RUNTIME.set(new) {
                spare.shutdown_background();
            }
            RUNTIME.wait()
        }
    };
    AbortOnDropHandle::new(runtime.spawn(kubelet)).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// The test's runtime has one thread, which the blocking call would take.
    #[tokio::test]
    async fn a_kubelet_that_blocks_leaves_the_shared_runtime_free() {
        let (resume, stalled) = mpsc::channel();
        let kubelet = run(async move { stalled.recv().map_err(io::Error::other) });
        let (ended, ()) = tokio::join!(kubelet, async { resume.send(()).unwrap() });
        ended.unwrap();
    }
}
