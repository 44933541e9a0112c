//! Runs parts of a node's network without a kubelet, for `script/long-run benchmark-network`.
//!
//! `bench-node KUBECONFIG packets` runs the service proxy and the NetworkPolicies of the node `node`, and
//! `bench-node KUBECONFIG dns` runs the DNS server as `rudder-dns` does: from a copy of the objects, on one thread.

use std::path::Path;

use api_client::{BoxError, ClientConfig};
use network::{
    dns::{self, detached},
    policies::{self, Gate, PodSource},
    reachability::Reachability,
};
use tokio_util::sync::CancellationToken;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [kubeconfig, part] = &arguments[..] else { return Err("usage: bench-node KUBECONFIG packets|dns".into()) };
    // It rewrites the tables of a running node.
    if std::env::var_os("NETWORK_SCALE").is_none() {
        return Err("only the testbed's network-scale runs this program, in a network namespace of its own".into());
    }
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let client = ClientConfig::from_kubeconfig(Path::new(kubeconfig))?.connect()?;
    let stop = CancellationToken::new();
    match part.as_str() {
        "packets" => {
            let mut options = network::services::Options::new("node");
            options.pod_ranges = vec!["10.128.0.0/9".parse()?];
            options.conntrack.max_per_core = 0;
            let proxy = network::services::run(client.clone(), options, stop.clone());
            let enforce = policies::run(client, policies::Options::new("node"), Gate::default(), PodSource::Pods, stop);
            tokio::try_join!(proxy, enforce)?;
        }
        "dns" => {
            let (reader, writer) = tokio::io::simplex(1 << 16);
            tokio::spawn(async move { detached::feed(&client, Reachability::default().avoided(), writer).await });
            detached::serve(dns::Options::new([127, 0, 0, 1].into()), reader, Path::new("dns.lock"), stop).await?;
        }
        _ => return Err(format!("unknown part {part}").into()),
    }
    Ok(())
}
