//! Merges the static pods from files and from a URL.

use std::sync::Arc;

use api_types::{ApiObject, core::Pod};
use tokio::sync::watch;
use tracing::warn;

use super::{file, url};
use crate::Options;

#[derive(Clone, Default)]
pub struct StaticPods {
    pub pods: Vec<Arc<Pod>>,
    /// Whether every source has been read. Until then, an unknown pod may belong to one of them.
    pub complete: bool,
}

/// Sends the pods after each change of a source. Runs until the caller drops the future.
pub async fn watch(options: &Options, merged: watch::Sender<StaticPods>) {
    let path = options.manifest_dir.clone();
    let url = options.manifest_url();
    let node = &options.node_name;
    let (file_sender, mut from_files) = watch::channel(path.is_none().then(Vec::new));
    let (url_sender, mut from_url) = watch::channel(url.is_none().then(Vec::new));
    let files = async {
        if let Some(path) = path {
            file::watch(path, node.clone(), file_sender).await;
        }
    };
    let url = async {
        if let Some(url) = url {
            url::watch(url, node, url_sender).await;
        }
    };
    let merging = async {
        loop {
            let sources = [from_files.borrow_and_update().clone(), from_url.borrow_and_update().clone()];
            merged.send_replace(merge(sources));
            tokio::select! {
                Ok(()) = from_files.changed() => {}
                Ok(()) = from_url.changed() => {}
                else => std::future::pending::<()>().await,
            }
        }
    };
    tokio::join!(files, url, merging);
}

/// Of two pods with the same name or uid, the first is used.
fn merge(sources: [Option<Vec<Arc<Pod>>>; 2]) -> StaticPods {
    let mut merged = StaticPods { pods: Vec::new(), complete: sources.iter().all(Option::is_some) };
    for pod in sources.into_iter().flatten().flatten() {
        let same = |other: &Arc<Pod>| {
            (other.namespace(), other.name()) == (pod.namespace(), pod.name()) || other.uid() == pod.uid()
        };
        if merged.pods.iter().any(same) {
            warn!(pod = pod.name(), "a static pod from the URL is ignored, because another has its name or uid");
        } else {
            merged.pods.push(pod);
        }
    }
    merged
}
