//! Takes everything off the node that a kubelet has put there.

use futures::future::BoxFuture;
use tracing::{info, warn};

use crate::{Error, Options, runtime::Runtime, volume};

/// Ends all pods at once, and removes their volumes, logs and files. No kubelet may run meanwhile.
pub fn remove_all(options: &Options) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let failed = |error: String| Error::Runtime { endpoint: options.runtime_endpoint.clone(), error };
        let runtime = Runtime::new(&options.runtime_endpoint).map_err(|error| failed(error.to_string()))?;
        let sandboxes = runtime.sandboxes(None).await.map_err(|status| failed(status.message().to_owned()))?;
        for sandbox in sandboxes {
            // This ends and removes its containers too.
            let removed = async {
                runtime.stop_sandbox(&sandbox.id).await?;
                runtime.remove_sandbox(&sandbox.id).await
            };
            match removed.await {
                Ok(()) => info!(pod = sandbox.metadata.unwrap_or_default().name, "removed"),
                Err(status) => warn!(sandbox = sandbox.id, error = status.message(), "not removed"),
            }
        }
        for uid in volume::left_behind(options) {
            volume::forget(options, &uid)?;
        }
        for folder in [&options.root_dir, &options.pod_logs_dir, &options.container_logs_dir] {
            crate::empty_directory(folder)?;
        }
        Ok(())
    })
}
