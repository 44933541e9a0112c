//! Cluster state for admission plugins: informer caches of small resources, and loopback reads of all others.

use std::{sync::Arc, time::Duration};

use schema::{Object, ObjectExt, TypeRef, resource_of_kind};
use tokio::time::{Instant, timeout_at};

use super::configuration::Settings;
use crate::{
    api::{Status, type_of},
    authorization::Authorizer,
    loopback::{
        View,
        informer::{Encoded, InformerCache, Objects},
    },
};

/// How long to wait for the `default` ServiceAccount of a new namespace.
const DEFAULT_ACCOUNT_WAIT: Duration = Duration::from_secs(2);

pub struct Cluster {
    pub view: Arc<dyn View>,
    pub authorizer: Arc<Authorizer>,
    pub settings: Settings,
    namespaces: Objects,
    service_accounts: Objects<Encoded>,
    pub limit_ranges: Objects<Encoded>,
    pub priority_classes: Objects,
    pub storage_classes: Objects,
    pub ingress_classes: Objects,
    runtime_classes: Objects,
    pub quotas: Objects<Encoded>,
}

impl Cluster {
    pub fn new(view: Arc<dyn View>, authorizer: Arc<Authorizer>, settings: Settings) -> Self {
        let of = |group: &str, resource: &str| InformerCache::new(&*view, group, resource);
        let encoded = |resource: &str| InformerCache::new(&*view, "", resource);
        Self {
            namespaces: of("", "namespaces"),
            service_accounts: encoded("serviceaccounts"),
            limit_ranges: encoded("limitranges"),
            priority_classes: of("scheduling.k8s.io", "priorityclasses"),
            storage_classes: of("storage.k8s.io", "storageclasses"),
            ingress_classes: of("networking.k8s.io", "ingressclasses"),
            runtime_classes: of("node.k8s.io", "runtimeclasses"),
            quotas: encoded("resourcequotas"),
            view,
            authorizer,
            settings,
        }
    }

    pub fn has_synced(&self) -> bool {
        let cluster_scoped = [
            &self.namespaces,
            &self.priority_classes,
            &self.storage_classes,
            &self.ingress_classes,
            &self.runtime_classes,
        ];
        let namespaced = [&self.service_accounts, &self.limit_ranges, &self.quotas];
        cluster_scoped.iter().all(|cache| cache.has_synced()) && namespaced.iter().all(|cache| cache.has_synced())
    }

    /// Reads an object through the loopback client. `None` if it does not exist.
    pub async fn get(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Object>>, Status> {
        match self.view.get(group, resource, namespace, name).await {
            Ok(object) => Ok(Some(object)),
            Err(status) if status.is_not_found() => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Reads from the informer cache. The cache may lag, so a miss falls back to a live read.
    async fn find(
        &self,
        cache: &Objects,
        (group, resource): (&str, &str),
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Object>>, Status> {
        match cache.get(namespace, name).await {
            Some(object) => Ok(Some(object)),
            None => self.get(group, resource, namespace, name).await,
        }
    }

    /// The REST mapping of a kind: its plural and whether it is namespaced. `None` for an unknown kind.
    pub async fn resource(&self, group: &str, version: &str, kind: &str) -> Result<Option<(String, bool)>, Status> {
        match resource_of_kind(group, version, kind) {
            Some(known) => Ok(Some((known.plural.to_owned(), known.namespaced))),
            None => self.view.custom_resource(group, kind).await,
        }
    }

    /// The schema of an object. `None` for an unknown kind.
    pub async fn type_of(&self, object: &Object) -> Result<Option<TypeRef>, Status> {
        match type_of(object) {
            Some(known) => Ok(Some(known)),
            None => self.view.custom_type(object.text("/apiVersion"), object.text("/kind")).await,
        }
    }

    pub async fn namespace(&self, name: &str) -> Result<Option<Arc<Object>>, Status> {
        self.find(&self.namespaces, ("", "namespaces"), "", name).await
    }

    pub(crate) async fn priority_class(&self, name: &str) -> Result<Option<Arc<Object>>, Status> {
        self.find(&self.priority_classes, ("scheduling.k8s.io", "priorityclasses"), "", name).await
    }

    pub async fn storage_class(&self, name: &str) -> Result<Option<Arc<Object>>, Status> {
        self.find(&self.storage_classes, ("storage.k8s.io", "storageclasses"), "", name).await
    }

    pub(crate) async fn runtime_class(&self, name: &str) -> Result<Option<Arc<Object>>, Status> {
        self.find(&self.runtime_classes, ("node.k8s.io", "runtimeclasses"), "", name).await
    }

    pub(crate) async fn decoded_quotas(&self, namespace: &str) -> Vec<Arc<Object>> {
        let mut quotas = Vec::new();
        for quota in self.quotas.list(namespace).await {
            quotas.push(quota.decode().await);
        }
        quotas
    }

    /// Waits briefly for the `default` ServiceAccount, because a controller creates it only after the namespace.
    pub async fn service_account(&self, namespace: &str, name: &str) -> Result<Option<Arc<Object>>, Status> {
        let until = Instant::now() + DEFAULT_ACCOUNT_WAIT;
        loop {
            let change = self.service_accounts.changed();
            let found = match self.service_accounts.get(namespace, name).await {
                Some(account) => Some(account.decode().await),
                None => self.get("", "serviceaccounts", namespace, name).await?,
            };
            if found.is_some() || name != "default" || timeout_at(until, change).await.is_err() {
                return Ok(found);
            }
        }
    }
}

/// The newest class that is annotated as the default.
pub fn default_class(classes: &Objects, annotations: &[&str]) -> Option<Arc<Object>> {
    let is_marked = |class: &Object| annotations.iter().any(|key| class.annotation(key) == Some("true"));
    let newest = |a: &&Arc<Object>, b: &&Arc<Object>| {
        let time = |class: &Object| class.text("/metadata/creationTimestamp").to_owned();
        time(a).cmp(&time(b)).then_with(|| b.name().cmp(a.name()))
    };
    classes.read().list("").filter(|class| is_marked(class)).max_by(newest).cloned()
}
