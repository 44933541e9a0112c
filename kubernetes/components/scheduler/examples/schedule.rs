//! The scheduler alone, with the flags of kube-scheduler:
//!
//! ```text
//! cargo run -p scheduler --example schedule -- --kubeconfig FILE [--leader-elect=false]
//! ```

use api_client::Client;
use flags::Flags;
use scheduler::{FLAGS, Options};
use tokio_util::sync::CancellationToken;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let mut options = Options::from_flags(&Flags::read(FLAGS, std::env::args().skip(1))?, &[])?;
    let path = options.kubeconfig.clone().ok_or("--kubeconfig is needed")?;
    options.identity = options.elects_leader.then(|| format!("example_{}", std::process::id()));
    let client = Client::from_kubeconfig(&path)?.with_user_agent("kube-scheduler");
    let stop = CancellationToken::new();
    let end = stop.clone();
    tokio::spawn(async move {
        let _ = tokio::signal::ctrl_c().await;
        end.cancel();
    });
    Ok(scheduler::run(client, options, stop).await?)
}
