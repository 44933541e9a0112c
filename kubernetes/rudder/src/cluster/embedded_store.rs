//! The embedded store: a single Pintle member in this process, which listens on Unix sockets in the data directory.

use std::path::Path;

use server::{config::Config, flags::Flags, start};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::data_dir::DataDir;

pub fn endpoint(data_dir: &Path) -> String {
    format!("unix://{}", data_dir.join("store.sock").display())
}

/// Runs until `stop`, and signals `ready` once requests are served.
pub async fn run(data_dir: &Path, ready: oneshot::Sender<()>, stop: CancellationToken) -> anyhow::Result<()> {
    let client = endpoint(data_dir);
    let peer = format!("unix://{}", data_dir.join("store-peer.sock").display());
    let arguments = [
        "--name=rudder".to_owned(),
        format!("--data-dir={}", DataDir::at(data_dir).store().display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=rudder={peer}"),
    ];
    let flags = Flags::read(arguments, std::iter::empty())?;
    let config = Config::from_flags(&flags)?;
    let ready = move || {
        // The receiver is gone if the start was cancelled.
        let _ = ready.send(());
    };
    start::run_until(config, ready, stop).await
}
