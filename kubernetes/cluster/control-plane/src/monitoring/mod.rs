//! The metrics of components that have no server of their own in this process. The API server and the kubelet serve
//! them, and so authenticate and authorize the requests.
//!
//! | server | pages below `/metrics/` |
//! |---|---|
//! | API server | `kube-scheduler`, `kube-controller-manager` (this module); `etcd` ([`store`]) |
//! | kubelet | `kube-proxy` (`network::services`); `coredns` (`node_agent::node`) |
//!
//! [`certificates`] adds to the API server's own page.

pub mod certificates;
pub mod store;

use api_client::{
    Client,
    metrics::{Pages, Registration, encode},
};
use host::supervisor::Supervisor;

/// A component whose series are in the process's registry.
pub struct Component {
    /// The name of its page and of its Lease.
    name: &'static str,
    prefixes: &'static [&'static str],
}

pub(crate) const SCHEDULER: Component = Component { name: "kube-scheduler", prefixes: &["scheduler_"] };
pub(crate) const CONTROLLER_MANAGER: Component =
    Component { name: "kube-controller-manager", prefixes: &["workqueue_", "job_controller_"] };

impl Component {
    /// Serves the component's page, also while another server leads. `client` counts its requests.
    pub fn serve(&'static self, supervisor: &mut Supervisor, pages: &Pages, client: &Client) {
        let client = client.clone();
        hold(supervisor, pages.register(self.name, move || std::future::ready(Ok(self.text(&client)))));
    }

    fn text(&self, client: &Client) -> String {
        let mut families = prometheus::gather();
        families.retain_mut(|family| {
            if family.name() == "leader_election_master_status" {
                family.mut_metric().retain(|lease| lease.get_label().iter().any(|label| label.value() == self.name));
                return true;
            }
            self.prefixes.iter().chain(&["process_"]).any(|prefix| family.name().starts_with(prefix))
        });
        encode([families, client.request_metrics()].concat())
    }
}

/// Keeps a page until the supervisor stops.
fn hold(supervisor: &mut Supervisor, page: Registration) {
    let page = std::sync::Arc::new(page);
    supervisor.spawn("metrics page", move |stop| {
        let page = page.clone();
        async move {
            stop.cancelled().await;
            drop(page);
            anyhow::Ok(())
        }
    });
}
