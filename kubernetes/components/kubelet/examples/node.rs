//! A standalone kubelet with upstream's flags: `node --kubeconfig FILE --hostname-override h1 …`

use std::error::Error;

use flags::Flags;
use kubelet::{FLAGS, Options};
use tokio_util::sync::CancellationToken;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let filter = tracing_subscriber::EnvFilter::try_from_default_env().unwrap_or_else(|_| "info".into());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    let options = Options::from_flags(&Flags::read(&FLAGS, std::env::args().skip(1))?)?;
    let stop = CancellationToken::new();
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    let stopping = stop.clone();
    tokio::spawn(async move {
        terminate.recv().await;
        stopping.cancel();
    });
    Ok(kubelet::run_alone(options, stop).await?)
}
