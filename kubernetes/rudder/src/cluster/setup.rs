//! The cluster's own objects and `admin.conf`, brought up to date at each start.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context as _;
use api_client::Client;
use tokio::time::timeout;

use super::{every_node::Node, info, running::Parts};
use crate::{addons, certificates::Authority, kubeconfig};

/// How often `admin.conf` is checked for expiry.
const RENEWAL_CHECK: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone)]
pub struct Setup {
    /// Writing RBAC objects needs every permission that they grant.
    pub client: Client,
    pub node: Node,
    pub port: u16,
    pub authority: Arc<Authority>,
    pub admin_conf: PathBuf,
}

impl Setup {
    /// Tries once before the other parts start, since they need its permissions. After a failure it retries in the
    /// background: an admission webhook that refuses may be one whose pods only the kubelet can bring back.
    pub async fn start(self, parts: &mut Parts) {
        if self.reconcile().await.is_err() {
            let setup = self.clone();
            parts.add("add-ons", move |stop| {
                let setup = setup.clone();
                async move { stop.run_until_cancelled(setup.reconcile()).await.unwrap_or(Ok(())) }
            });
        }
        let client = self.client.clone();
        parts.add("upgrade", move |stop| {
            let revoked = addons::old_nodes::revoke(client.clone());
            async move { stop.run_until_cancelled(revoked).await.unwrap_or(Ok(())) }
        });
        parts.add("admin.conf", move |stop| {
            let setup = self.clone();
            async move {
                while timeout(RENEWAL_CHECK, stop.cancelled()).await.is_err() {
                    kubeconfig::keep(&setup.admin_conf, &setup.server(), &setup.authority)?;
                }
                anyhow::Ok(())
            }
        });
    }

    fn server(&self) -> String {
        format!("https://{}", SocketAddr::new(self.node.address, self.port))
    }

    /// A step that fails does not keep the others from being tried.
    async fn reconcile(&self) -> anyhow::Result<()> {
        let Self { client, node, authority, .. } = self;
        let admins = async {
            addons::keep_admins(client).await.context(addons::ADMINS)?;
            anyhow::Ok(kubeconfig::keep(&self.admin_conf, &self.server(), authority)?)
        };
        let objects = async {
            addons::old_nodes::grant(client, &node.name).await?;
            anyhow::Ok(addons::keep(client, node.ranges.dns()?).await?)
        };
        let info = info::keep(client, &self.server(), authority.certificate(), &node.ranges).await;
        info.context(info::NAME).and(objects.await).and(admins.await)
    }
}
