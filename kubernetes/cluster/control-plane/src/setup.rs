//! The cluster's own objects and `admin.conf`, brought up to date at each start.

use std::{net::SocketAddr, time::Duration};

use addons::objects;
use anyhow::Context as _;
use api_client::{Client, Informer, Selection};
use api_types::core::ConfigMap;
use cluster_config::{
    built_ins::{self, Disabled},
    cluster_info::{self, NAME, NAMESPACE},
    data_dir::DataDir,
};
use credentials::{generation::Credentials, kubeconfig};
use host::supervisor::Supervisor;
use node_agent::{
    keys::{ANNOUNCEMENT, Announcement},
    node::Node,
    wireguard,
};
use time::OffsetDateTime;
use tokio::time::timeout;

/// `admin.conf` is checked for expiry whenever the clock has moved by this much, be it that it was set.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Timers do not notice that the clock is set.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Setup {
    /// Writing RBAC objects needs every permission that they grant.
    pub client: Client,
    pub node: Node,
    pub port: u16,
    pub credentials: Credentials,
    pub data_dir: DataDir,
}

impl Setup {
    /// Tries once before the other components start, since they need its permissions. After a failure it retries in the
    /// background: the cause may be an admission webhook whose pods are down until the kubelet runs.
    pub async fn start(self, supervisor: &mut Supervisor) {
        let started = OffsetDateTime::now_utc();
        if self.reconcile().await.is_err() {
            let setup = self.clone();
            supervisor.spawn("add-ons", move |stop| {
                let setup = setup.clone();
                async move { stop.run_until_cancelled(setup.reconcile()).await.unwrap_or(Ok(())) }
            });
        }
        let setup = self.clone();
        supervisor.spawn("missing cluster-info", move |stop| {
            let setup = setup.clone();
            let restore = async move { setup.restore_cluster_info().await.map_err(|error| format!("{error:#}")) };
            async move { stop.run_until_cancelled(restore).await.unwrap_or(Ok(())) }
        });
        supervisor.spawn("admin.conf", move |stop| {
            let setup = self.clone();
            async move {
                // The first check is that of `reconcile`, which waits until the group has its permissions.
                let mut checked = started;
                while timeout(CLOCK_POLL_INTERVAL, stop.cancelled()).await.is_err() {
                    let now = OffsetDateTime::now_utc();
                    if (now - checked).unsigned_abs() >= RENEWAL_CHECK_INTERVAL {
                        setup.write_admin_conf()?;
                        checked = now;
                    }
                }
                anyhow::Ok(())
            }
        });
    }

    /// Creates `cluster-info` again whenever it is deleted. Joins need it, and nodes follow its settings.
    async fn restore_cluster_info(&self) -> anyhow::Result<()> {
        let selection = Selection::all().namespace(NAMESPACE).fields(format!("metadata.name={NAME}"));
        let informer = Informer::<ConfigMap>::start(self.client.clone(), selection);
        let mut changes = informer.subscribe();
        informer.synced().await;
        loop {
            if informer.get(NAMESPACE, NAME).is_none() {
                self.publish_cluster_info().await?;
            }
            changes.recv().await;
        }
    }

    fn server(&self) -> String {
        format!("https://{}", SocketAddr::new(self.node.virtual_ip.unwrap_or(self.node.address), self.port))
    }

    pub(crate) fn write_admin_conf(&self) -> anyhow::Result<()> {
        let current = self.credentials.borrow().clone();
        Ok(kubeconfig::ensure_admin(&self.data_dir.admin_conf(), &self.server(), &current.keys.authority)?)
    }

    pub(crate) async fn publish_cluster_info(&self) -> anyhow::Result<()> {
        let current = self.credentials.borrow().clone();
        // In a ConfigMap without these keys, nodes would find all parts enabled, and new nodes no encryption.
        let disabled = self.node.built_ins.disabled().filter(|disabled| *disabled != Disabled::default());
        let settings = [
            (built_ins::KEY, disabled.map(|disabled| disabled.to_string())),
            (wireguard::KEY, self.data_dir.wireguard_key().exists().then(|| true.to_string())),
            (ANNOUNCEMENT, Announcement::of(&current)?.as_ref().map(serde_json::to_string).transpose()?),
        ];
        let settings = settings.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
        let authority = current.keys.authority.certificate();
        cluster_info::publish(&self.client, &self.server(), authority, &self.node.ranges, settings).await.context(NAME)
    }

    /// A step that fails does not keep the others from being tried.
    async fn reconcile(&self) -> anyhow::Result<()> {
        let client = &self.client;
        let admins = async {
            objects::reconcile_admins(client).await.context(kubeconfig::ADMIN_GROUP)?;
            self.write_admin_conf()
        };
        let objects = async { anyhow::Ok(objects::reconcile_all(client).await?) };
        self.publish_cluster_info().await.and(objects.await).and(admins.await)
    }
}
