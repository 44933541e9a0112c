//! Follows the cluster's list of disabled parts.
//!
//! The list is in `cluster-info`. A server checks or changes it at its start. Every node watches it, keeps a copy on disk
//! for a start without a server, and stops or starts its parts while it runs.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context as _;
use api_client::{Client, Informer, Patch, Selection};
use api_types::{core::ConfigMap, meta::ObjectMeta};
use cluster_config::{
    built_ins::{BuiltIn, Disabled, KEY},
    cluster_info::{NAME, NAMESPACE},
};
use futures::{FutureExt as _, TryFutureExt as _, future::BoxFuture};
use host::{files, supervisor::Supervisor};
use serde_json::json;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::wireguard::Switch;

type Step = BoxFuture<'static, Result<(), String>>;

/// How long a node waits for `cluster-info` before it starts its parts by the saved list.
const SERVER_WAIT: Duration = Duration::from_secs(5);

/// One node's view of the list. It is `None` until the node knows it.
#[derive(Clone, Default)]
pub struct BuiltIns(watch::Sender<Option<Disabled>>);

impl BuiltIns {
    /// Records a server's `--disable` in the cluster. It runs before `cluster-info` is first published. `resolve`
    /// gets the cluster's list, if it has one, and returns the new one. Without a readable `cluster-info`, the list of
    /// [`Self::set`] is the cluster's. It fails only if a change cannot be recorded.
    pub async fn settle(
        &self,
        client: &Client,
        resolve: impl FnOnce(Option<&Disabled>) -> anyhow::Result<Disabled>,
    ) -> anyhow::Result<()> {
        let stored = match client.api::<ConfigMap>().get(NAMESPACE, NAME).await {
            Err(error) if error.is_not_found() => Ok(None),
            info => info.map(|info| Some(Disabled::of(&info))),
        };
        let known = stored.as_ref().ok().cloned().flatten().or_else(|| self.disabled());
        // The start has warned of a setting that differs from the cluster's.
        let disabled = resolve(known.as_ref()).or_else(|error| known.clone().ok_or(error))?;
        let api = client.api::<ConfigMap>();
        let text = disabled.to_string();
        let written = match stored {
            Err(error) => Err(error),
            Ok(stored) if stored.clone().unwrap_or_default() == disabled => Ok(()),
            Ok(Some(_)) => api.patch(NAMESPACE, NAME, &Patch::Merge(json!({"data": {KEY: text}}))).await.map(drop),
            Ok(None) => {
                let metadata = ObjectMeta::named(NAMESPACE, NAME);
                let data = [(KEY, text)].into();
                api.create(&ConfigMap { metadata, data, ..ConfigMap::default() }).await.map(drop)
            }
        };
        match written {
            Err(error) if known.unwrap_or_default() == disabled => {
                tracing::warn!(%error, "{NAME} is not available: the disabled parts are those of the last start");
            }
            written => written.context("--disable")?,
        }
        self.set(disabled);
        Ok(())
    }

    /// Follows the cluster's list, and keeps it in `file`. It also updates `wireguard`.
    pub fn follow(&self, supervisor: &mut Supervisor, client: &Client, file: PathBuf, wireguard: Switch) {
        let this = self.clone();
        let client = client.clone();
        supervisor.spawn("disabled parts", move |stop| {
            let follow = this.clone().track(client.clone(), file.clone(), wireguard.clone());
            async move { stop.run_until_cancelled(follow).await.unwrap_or(Ok(())) }
        });
    }

    async fn track(self, client: Client, file: PathBuf, wireguard: Switch) -> Result<(), files::Error> {
        let mut saved = Disabled::read(&file)?.unwrap_or_default();
        let mut was_unencrypted = false;
        let selection = Selection::all().namespace(NAMESPACE).fields(format!("metadata.name={NAME}"));
        let informer = Informer::<ConfigMap>::start(client.clone(), selection);
        let mut changes = informer.subscribe();
        if timeout(SERVER_WAIT, informer.synced()).await.is_err() && self.disabled().is_none() {
            self.set(saved.clone());
        }
        informer.synced().await;
        loop {
            let info = informer.get(NAMESPACE, NAME);
            wireguard.observe(&info.clone().unwrap_or_default());
            match info {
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
            changes.recv().await;
        }
    }

    pub fn set(&self, disabled: Disabled) {
        if self.0.send_replace(Some(disabled.clone())).unwrap_or_default() != disabled {
            tracing::info!("the cluster's disabled parts: {disabled}");
        }
    }

    pub fn disabled(&self) -> Option<Disabled> {
        self.0.borrow().clone()
    }

    /// Waits for something that the part does, unless the part is or becomes disabled.
    pub(crate) fn unless_disabled(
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

    /// Runs something that is told whether another part is enabled.
    pub fn following<T: 'static>(
        &self,
        part: BuiltIn,
        run: impl FnOnce(watch::Receiver<bool>) -> BoxFuture<'static, T>,
    ) -> BoxFuture<'static, T> {
        let mut is_enabled = !self.disabled().is_some_and(|disabled| disabled.contains(part));
        let (sender, receiver) = watch::channel(is_enabled);
        let mut running = run(receiver);
        let this = self.clone();
        Box::pin(async move {
            loop {
                tokio::select! {
                    ended = &mut running => return ended,
                    () = this.until(part, is_enabled) => is_enabled = !is_enabled,
                }
                sender.send_replace(is_enabled);
            }
        })
    }

    /// Waits until the part is known to be disabled, or known not to be.
    async fn until(&self, part: BuiltIn, is_disabled: bool) {
        let is_reached = |list: &Option<Disabled>| list.as_ref().is_some_and(|list| list.contains(part) == is_disabled);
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
        let run = move |stop| run(stop).map_err(|error| error.to_string()).boxed();
        let remove = move || remove().map_err(|error| format!("{error:#}")).boxed();
        self.switch_boxed(part, Box::new(run), Box::new(remove))
    }

    fn switch_boxed(
        &self,
        part: BuiltIn,
        run: Box<dyn Fn(CancellationToken) -> Step + Send + Sync>,
        remove: Box<dyn Fn() -> Step + Send + Sync>,
    ) -> impl Fn(CancellationToken) -> Step + Send + Sync + use<> {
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
                        remove().await.map_err(|error| format!("{part} is disabled, but not removed: {error}"))?;
                        this.until(part, false).await;
                        Ok::<_, String>(())
                    };
                    let Some(()) = stop.run_until_cancelled(enabled).await.transpose()? else { return Ok(()) };
                    let stop_part = stop.child_token();
                    let running = async { run(stop_part.clone()).await };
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
