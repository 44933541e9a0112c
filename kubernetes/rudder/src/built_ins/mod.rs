//! `--disable`: which built-in parts a cluster runs.
//!
//! The list is in `cluster-info`. A server checks or changes it at its start. Every node watches it, keeps a copy on disk
//! for a start without a server, and stops or starts its parts while it runs.

pub mod objects;
pub mod remove;

use std::{collections::BTreeSet, fmt, path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context as _, ensure};
use api_client::{Client, Informer, Patch, Selection};
use api_types::{core::ConfigMap, meta::ObjectMeta};
use clap::{Args, ValueEnum};
use futures::future::BoxFuture;
use serde_json::json;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    cluster_info::{NAME, NAMESPACE},
    files,
    options::ClusterOptions,
    supervisor::Supervisor,
    wireguard::Switch,
};

/// The key in `cluster-info`. Without it nothing is disabled.
const KEY: &str = "disabled";
/// A node polls until its watch of `cluster-info` works, which a server of an earlier release does not allow.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum BuiltIn {
    Dns,
    Proxy,
    PodNetwork,
    Policies,
    LoadBalancer,
    Metrics,
    LocalPath,
    Ingress,
}

impl fmt::Display for BuiltIn {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.to_possible_value().unwrap_or_default().get_name())
    }
}

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    /// Built-in parts that the whole cluster does not run. By default those that the cluster has recorded.
    #[arg(long, env = "RUDDER_DISABLE", value_name = "PART", value_delimiter = ',', num_args = 0..=1)]
    pub disable: Option<Vec<BuiltIn>>,

    /// Makes --disable the cluster's new list. Without this flag, a list that differs from the cluster's is refused.
    #[arg(long, env = "RUDDER_CHANGE_DISABLED", value_parser = clap::builder::BoolishValueParser::new())]
    pub change_disabled: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disabled(BTreeSet<BuiltIn>);

impl Disabled {
    /// Names that only a newer release knows are skipped.
    pub fn parse(text: &str) -> Self {
        Self(text.split(',').filter_map(|name| BuiltIn::from_str(name.trim(), false).ok()).collect())
    }

    pub fn contains(&self, part: BuiltIn) -> bool {
        self.0.contains(&part)
    }

    pub fn of(info: &ConfigMap) -> Self {
        Self::parse(info.data.get_str(KEY).unwrap_or_default())
    }
}

impl fmt::Display for Disabled {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.0.iter().map(BuiltIn::to_string).collect();
        formatter.write_str(&if names.is_empty() { "none".to_owned() } else { names.join(",") })
    }
}

impl ClusterOptions {
    /// The list that the cluster is to have. `stored` is `None` for a new cluster.
    pub fn disabled(&self, stored: Option<&Disabled>) -> anyhow::Result<Disabled> {
        let Options { disable, change_disabled } = &self.settings.built_ins;
        let of_cloud = self.node.settings.cloud.is_external().then_some(BuiltIn::LoadBalancer);
        let given = Disabled(disable.iter().flatten().copied().chain(of_cloud).collect());
        let Some(stored) = stored.filter(|_| !change_disabled) else { return Ok(given) };
        ensure!(
            of_cloud.is_none_or(|part| stored.0.contains(&part)),
            "--cloud-provider: the cluster runs Rudder's load balancer. To turn it off on all nodes, start once with \
             --disable {} --change-disabled",
            Disabled(stored.0.iter().copied().chain(of_cloud).collect())
        );
        ensure!(
            disable.is_none() || given == *stored,
            "--disable {given}: the cluster has disabled {stored}. To change that on all nodes, start once with \
             --change-disabled (`change-disabled: true`)"
        );
        Ok(stored.clone())
    }
}

/// One node's view of the list. It is `None` until the node knows it.
#[derive(Clone, Default)]
pub struct BuiltIns(watch::Sender<Option<Disabled>>);

impl BuiltIns {
    /// Records a server's `--disable` in the cluster. It runs before `cluster-info` is first published.
    pub async fn settle(&self, options: &ClusterOptions, client: &Client) -> anyhow::Result<()> {
        let stored = match client.api::<ConfigMap>().get(NAMESPACE, NAME).await {
            Err(error) if error.is_not_found() => None,
            info => Some(Disabled::of(&info?)),
        };
        let disabled = options.disabled(stored.as_ref())?;
        let (api, text) = (client.api::<ConfigMap>(), disabled.to_string());
        let written = match stored {
            _ if stored.clone().unwrap_or_default() == disabled => Ok(()),
            Some(_) => api.patch(NAMESPACE, NAME, &Patch::Merge(json!({"data": {KEY: text}}))).await.map(drop),
            None => {
                let (metadata, data) = (ObjectMeta::named(NAMESPACE, NAME), [(KEY, text)].into());
                api.create(&ConfigMap { metadata, data, ..ConfigMap::default() }).await.map(drop)
            }
        };
        written.context("--disable")?;
        self.set(disabled);
        Ok(())
    }

    /// Follows the cluster's list, and keeps it in `file`. It also updates `wireguard`.
    pub fn follow(&self, supervisor: &mut Supervisor, client: &Client, file: PathBuf, wireguard: Switch) {
        let (this, client) = (self.clone(), client.clone());
        supervisor.spawn("disabled parts", move |stop| {
            let follow = this.clone().track(client.clone(), file.clone(), wireguard.clone());
            async move { stop.run_until_cancelled(follow).await.unwrap_or(Ok(())) }
        });
    }

    async fn track(self, client: Client, file: PathBuf, wireguard: Switch) -> Result<(), files::Error> {
        let mut saved = Disabled::parse(&files::read_if_exists(&file)?.unwrap_or_default());
        let mut was_unencrypted = false;
        let selection = Selection::all().namespace(NAMESPACE).fields(format!("metadata.name={NAME}"));
        let informer = Informer::<ConfigMap>::start(client.clone(), selection);
        let mut changes = informer.subscribe();
        loop {
            let is_watched = informer.has_synced();
            // The outer `None` is an error that says nothing about the ConfigMap.
            let read = if is_watched {
                Some(informer.get(NAMESPACE, NAME))
            } else {
                match timeout(POLL_INTERVAL, client.api::<ConfigMap>().get(NAMESPACE, NAME)).await {
                    Ok(Ok(info)) => Some(Some(Arc::new(info))),
                    Ok(Err(error)) if matches!(error.code(), Some(403 | 404)) => Some(None),
                    _ => None,
                }
            };
            if let Some(info) = &read {
                wireguard.observe(&info.clone().unwrap_or_default());
            }
            match read.flatten() {
                Some(info) => {
                    let disabled = Disabled::of(&info);
                    self.set(disabled.clone());
                    let is_unencrypted = wireguard.is_on() && disabled.contains(BuiltIn::PodNetwork);
                    if is_unencrypted && !was_unencrypted {
                        tracing::warn!(
                            "pod-network is disabled, so WireGuard does not encrypt pod traffic: turn on the other \
                             network's encryption, and start a server with --wireguard=false"
                        );
                    }
                    was_unencrypted = is_unencrypted;
                    if disabled != saved {
                        files::write(&file, &format!("{disabled}\n"), 0o644)?;
                        saved = disabled;
                    }
                }
                _ if self.0.borrow().is_none() => self.set(saved.clone()),
                _ => {}
            }
            if is_watched {
                changes.recv().await;
            } else {
                let _ = timeout(POLL_INTERVAL, changes.recv()).await;
            }
        }
    }

    fn set(&self, disabled: Disabled) {
        if self.0.send_replace(Some(disabled.clone())).unwrap_or_default() != disabled {
            tracing::info!("the cluster's disabled parts: {disabled}");
        }
    }

    pub fn disabled(&self) -> Option<Disabled> {
        self.0.borrow().clone()
    }

    /// Waits for something that the part does, unless the part is or becomes disabled.
    pub fn unless_disabled(
        &self,
        part: BuiltIn,
        done: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            tokio::select! {
                () = done => {}
                () = this.until(part, true) => {}
            }
        })
    }

    /// Waits until the part is known to be disabled, or known not to be.
    async fn until(&self, part: BuiltIn, is_disabled: bool) {
        let is_reached =
            |list: &Option<Disabled>| list.as_ref().is_some_and(|list| list.0.contains(&part) == is_disabled);
        // The sender is `self`, so the channel is open.
        let _ = self.0.subscribe().wait_for(is_reached).await;
    }

    /// Makes a component for [`Supervisor::spawn`] that runs while the part is enabled. When the part is or becomes
    /// disabled, `remove` takes away what `run` has left behind.
    pub fn switch<F, R, E1: fmt::Display, E2: fmt::Display>(
        &self,
        part: BuiltIn,
        run: impl Fn(CancellationToken) -> F + Send + Sync + 'static,
        remove: impl Fn() -> R + Send + Sync + 'static,
    ) -> impl Fn(CancellationToken) -> BoxFuture<'static, Result<(), String>> + Send + Sync + 'static
    where
        F: Future<Output = Result<(), E1>> + Send + 'static,
        R: Future<Output = Result<(), E2>> + Send + 'static,
    {
        let shared = Arc::new((self.clone(), run, remove));
        move |stop| {
            let shared = shared.clone();
            Box::pin(async move {
                let (this, run, remove) = &*shared;
                loop {
                    let enabled = async {
                        tokio::select! {
                            () = this.until(part, false) => return Ok(()),
                            () = this.until(part, true) => {}
                        }
                        remove().await.map_err(|error| format!("{part} is disabled, but not removed: {error:#}"))?;
                        this.until(part, false).await;
                        Ok::<_, String>(())
                    };
                    let Some(()) = stop.run_until_cancelled(enabled).await.transpose()? else { return Ok(()) };
                    let stop_part = stop.child_token();
                    let running = async { run(stop_part.clone()).await.map_err(|error| error.to_string()) };
                    let switched_off = async {
                        stop.run_until_cancelled(this.until(part, true)).await;
                        stop_part.cancel();
                        Ok(())
                    };
                    tokio::try_join!(running, switched_off)?;
                }
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn another_list_is_refused_unless_it_is_a_change() {
        let resolve = |flags: &str, stored: Option<&str>| {
            let line = crate::options::CommandLine::parse_from(format!("rudder {flags}").split_whitespace());
            let resolved = line.options.disabled(stored.map(Disabled::parse).as_ref());
            resolved.map_or_else(|error| error.to_string(), |disabled| disabled.to_string())
        };
        assert_eq!(resolve("--disable metrics,dns", None), "dns,metrics");
        assert_eq!(resolve("--disable metrics --disable dns", Some("dns,metrics,future")), "dns,metrics");
        assert_eq!(resolve("", Some("dns")), "dns");
        assert!(resolve("--disable proxy", Some("dns")).starts_with("--disable proxy: the cluster has disabled dns."));
        assert!(resolve("--disable", Some("dns")).starts_with("--disable none: the cluster has disabled dns."));
        assert_eq!(resolve("--disable proxy --change-disabled", Some("dns")), "proxy");
        assert_eq!(resolve("--change-disabled", Some("dns")), "none");

        assert_eq!(resolve("--cloud-provider external", None), "load-balancer");
        assert_eq!(resolve("--cloud-provider external --disable dns", Some("dns,load-balancer")), "dns,load-balancer");
        assert!(resolve("--cloud-provider external", Some("dns")).ends_with("dns,load-balancer --change-disabled"));
    }
}
