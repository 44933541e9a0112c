//! Runs only the controllers, all with the permissions of one kubeconfig:
//!
//! ```text
//! cargo run -p controllers --example control -- KUBECONFIG [CONTROLLER]...
//! ```

use std::path::Path;

use api_client::Client;
use controllers::Options;
use tokio_util::sync::CancellationToken;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let mut arguments = std::env::args().skip(1);
    let path = arguments.next().ok_or("usage: control KUBECONFIG [CONTROLLER]...")?;
    let client = Client::from_kubeconfig(Path::new(&path))?.with_user_agent("kube-controller-manager");
    let own = client.clone();
    let mut options = Options::new(client, move |_| own.clone());
    let named: Vec<String> = arguments.collect();
    if !named.is_empty() {
        options.controllers = named;
    }
    let stop = CancellationToken::new();
    let end = stop.clone();
    tokio::spawn(async move {
        let _ = tokio::signal::ctrl_c().await;
        end.cancel();
    });
    Ok(controllers::run(options, stop).await?)
}
