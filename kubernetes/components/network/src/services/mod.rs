//! The service proxy, which replaces kube-proxy: it sends connections to a Service's addresses to its endpoints.
//!
//! ```text
//! Service, EndpointSlices, Node ──port──> ServicePort ──element──> set elements ──applied──> transaction
//! ```
//!
//! These steps do no I/O. `proxier` is the sync loop that runs them and writes the result to the kernel, and `table`
//! has the rules that look the elements up. Only `sticky` has rules for single Services.

mod applied;
mod command;
mod conntrack;
mod element;
mod endpoint;
mod flag_declarations;
mod health;
mod kube_proxy;
mod metrics;
mod options;
mod port;
mod proxier;
mod reserved;
mod stale;
mod sticky;
mod table;

use std::{net::Ipv6Addr, sync::Arc};

use api_client::Client;
use futures::future::BoxFuture;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::warn;

pub use self::{
    command::Command,
    conntrack::Conntrack,
    flag_declarations::{FLAG_DECLARATIONS, FLAGS},
    kube_proxy::remove_kube_proxy,
    options::{NodePorts, Options},
    proxier::remove_services,
};
use self::{health::Health, proxier::Proxier};
pub(crate) use self::{
    proxier::ROUTE_PROTOCOL,
    reserved::{CLUSTER_PORTS, SSH_PORT},
};
use crate::{
    Error,
    kernel::{RouteEvents, exec, sysctl},
};

/// The proxy's name among the node's failures.
const PART: &str = "services";

/// Runs the proxy until `stop`. Its table stays in the kernel, so Services keep working during a restart.
pub fn run(client: Client, options: Options, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        if let Some(score) = options.oom_score_adj
            && let Err(error) = std::fs::write("/proc/self/oom_score_adj", score.to_string())
        {
            warn!(%error, "cannot set oom-score-adj");
        }
        if options.init_only {
            if !sysctl::exists("net/netfilter/nf_conntrack_max") {
                exec::run("modprobe", &["nf_conntrack"], "").await?;
            }
            return options.conntrack.apply();
        }
        let health = Arc::new(Health::new(client.clone()));
        let page = health.clone();
        let _page = options.metrics_pages.register("kube-proxy", move || std::future::ready(Ok(page.metrics_text())));
        let mut healthz = options.healthz;
        if let Some(address) = healthz.as_mut().filter(|address| address.ip().is_unspecified())
            && options.pod_ranges.iter().any(|range| range.addr().is_ipv6())
        {
            address.set_ip(Ipv6Addr::UNSPECIFIED.into());
        }
        // As in kube-proxy, a health or metrics port that is in use is not fatal by default.
        let _servers = match health.listen(healthz, options.metrics).await {
            Ok(servers) => servers,
            Err(error) if options.must_listen => return Err(error),
            Err(error) => {
                warn!(%error, "the service proxy's health is not served");
                JoinSet::new()
            }
        };
        let proxier = Proxier::new(client, options, health, RouteEvents::subscribe()?);
        stop.run_until_cancelled(proxier.run()).await;
        Ok(())
    })
}
