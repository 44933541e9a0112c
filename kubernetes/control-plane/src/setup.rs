//! The cluster's own objects and `admin.conf`, brought up to date at each start.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use addons::objects::{self, old_nodes};
use anyhow::Context as _;
use api_client::Client;
use cluster_config::cluster_info;
use credentials::{generation::Credentials, kubeconfig};
use host::supervisor::Supervisor;
use node_agent::node::Node;
use tokio::time::timeout;

/// How often `admin.conf` is checked for expiry.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone)]
pub struct Setup {
    /// Writing RBAC objects needs every permission that they grant.
    pub client: Client,
    pub node: Node,
    pub port: u16,
    pub credentials: Credentials,
    pub admin_conf: PathBuf,
}

impl Setup {
    /// Tries once before the other components start, since they need its permissions. After a failure it retries in the
    /// background: the cause may be an admission webhook whose pods are down until the kubelet runs.
    pub async fn start(self, supervisor: &mut Supervisor) {
        if self.reconcile().await.is_err() {
            let setup = self.clone();
            supervisor.spawn("add-ons", move |stop| {
                let setup = setup.clone();
                async move { stop.run_until_cancelled(setup.reconcile()).await.unwrap_or(Ok(())) }
            });
        }
        supervisor.spawn("admin.conf", move |stop| {
            let setup = self.clone();
            async move {
                while timeout(RENEWAL_CHECK_INTERVAL, stop.cancelled()).await.is_err() {
                    setup.write_admin_conf()?;
                }
                anyhow::Ok(())
            }
        });
    }

    fn server(&self) -> String {
        format!("https://{}", SocketAddr::new(self.node.virtual_ip.unwrap_or(self.node.address), self.port))
    }

    pub fn write_admin_conf(&self) -> anyhow::Result<()> {
        let current = self.credentials.borrow().clone();
        Ok(kubeconfig::ensure_admin(&self.admin_conf, &self.server(), &current.keys.authority)?)
    }

    pub async fn publish_cluster_info(&self) -> anyhow::Result<()> {
        let current = self.credentials.borrow().clone();
        let authority = current.keys.authority.certificate();
        cluster_info::publish(&self.client, &self.server(), authority, &self.node.ranges)
            .await
            .context(cluster_info::NAME)
    }

    /// A step that fails does not keep the others from being tried.
    async fn reconcile(&self) -> anyhow::Result<()> {
        let Self { client, node, .. } = self;
        let admins = async {
            objects::reconcile_admins(client).await.context(kubeconfig::ADMIN_GROUP)?;
            self.write_admin_conf()
        };
        let objects = async {
            old_nodes::grant(client, &node.name).await?;
            anyhow::Ok(objects::reconcile_all(client).await?)
        };
        self.publish_cluster_info().await.and(objects.await).and(admins.await)
    }
}
