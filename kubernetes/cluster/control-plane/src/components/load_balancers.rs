//! Runs the controller that gives LoadBalancer Services their addresses. One server at a time does.

use api_client::Client;
use node_agent::node::Node;
use tokio_util::sync::CancellationToken;

use crate::virtual_ip;

/// Restarts the controller when the virtual IP changes. That comes from the store, because this server may be unable to
/// hold it, or may have started before it was set.
pub async fn run(
    client: Client,
    store: client::Client,
    node: Node,
    api_port: u16,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let mut options = network::balancer::Options::default();
    options.reserved.push(api_port);
    while let Some(virtual_ips) = stop.run_until_cancelled(virtual_ip::in_use(&store)).await.transpose()? {
        let reserved = node.ranges.both().into_iter().chain(virtual_ips.iter().copied().map(Into::into)).collect();
        tokio::select! {
            () = network::balancer::run(client.clone(), options.clone(), reserved, stop.clone()) => break,
            changed = virtual_ip::changed(&store, &virtual_ips) => changed?,
        }
    }
    Ok(())
}
