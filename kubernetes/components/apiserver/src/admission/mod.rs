//! Admission control: mutating plugins run first (`mutate`), then validating plugins (`validate`).
//!
//! The plugins and their order are upstream's, except for PodSecurityByAuthor. Each file's header names the plugins
//! that it implements.

mod certificates;
mod cluster;
mod configuration;
mod error;
mod ingress_class;
mod limit_ranger;
pub(crate) mod manifests;
mod matching;
mod namespace_lifecycle;
mod node_restriction;
mod optional;
mod owner_references;
mod plugins;
mod pod_group;
mod pod_node;
mod pod_security;
mod policies;
mod priority;
mod resource_quota;
pub(crate) mod reviews;
mod runtime_class;
mod service_account;
mod storage;
mod taints;
mod token_audience;
mod tolerations;
mod webhooks;

use std::{sync::Arc, time::Instant};

pub(crate) use pod_security::template;
pub(crate) use webhooks::PATCH_ANNOTATION;

pub use self::error::ConfigError;
use self::{
    cluster::Cluster,
    plugins::{Plugin, Plugins},
    policies::{Engine, PolicyReinvocation},
    resource_quota::Quotas,
    webhooks::{WebhookReinvocation, Webhooks},
};
pub use crate::api::{Attributes, Operation};
use crate::{
    api::Status,
    authorization::{Authorizer, rbac},
    config::Config,
    loopback::View,
    metrics::admission::PluginSeries,
};

/// One step of admission for one request.
#[derive(Clone, Copy)]
struct Step {
    enabled: Plugins,
    /// `admit` or `validate`.
    name: &'static str,
    operation: Operation,
}

/// Runs a plugin if it is enabled, records its duration, and returns its rejection from the calling function.
macro_rules! run_plugin {
    ($step:ident, $plugin:ident, infallible $call:expr) => {
        run_plugin!($step, $plugin, {
            $call;
            Ok(())
        })
    };
    ($step:ident, $plugin:ident, $call:expr) => {
        if $step.enabled.has(Plugin::$plugin) {
            static SERIES: PluginSeries = PluginSeries::new();
            let began = Instant::now();
            let result: Result<(), Status> = $call;
            SERIES.record(stringify!($plugin), $step.name, $step.operation, began, result.is_err());
            result?;
        }
    };
}

/// The chain of admission plugins.
pub struct Admission {
    enabled: Plugins,
    toleration_seconds: [i64; 2],
    cluster: Arc<Cluster>,
    authorizer: Arc<Authorizer>,
    deleted: namespace_lifecycle::Deleted,
    quotas: Quotas,
    policies: Engine,
    webhooks: Webhooks,
}

impl Admission {
    /// Must be called in a Tokio runtime, because it starts informer caches.
    pub fn new(config: &Config, view: Arc<dyn View>, authorizer: Arc<Authorizer>) -> Result<Self, ConfigError> {
        let mut enabled = Plugins::new(&config.plugins)?;
        if config.node_restriction {
            enabled.set(Plugin::NodeRestriction, true);
        }
        // PodSecurityByAuthor relies on PodSecurity in namespaces with a label.
        if !enabled.has(Plugin::PodSecurity) {
            enabled.set(Plugin::PodSecurityByAuthor, false);
        }
        let settings = config.admission_file.as_deref().map(|path| configuration::read(path, config, &view));
        let settings = settings.transpose()?.unwrap_or_default();
        if enabled.has(Plugin::EventRateLimit) && settings.events.is_none() {
            return Err(ConfigError::NotConfigured { plugin: "EventRateLimit", needs: "limits" });
        }
        if enabled.has(Plugin::ImagePolicyWebhook) && settings.images.is_none() {
            return Err(ConfigError::NotConfigured { plugin: "ImagePolicyWebhook", needs: "settings" });
        }
        Ok(Self {
            enabled,
            toleration_seconds: config.toleration_seconds,
            policies: Engine::new(&*view),
            webhooks: Webhooks::new(&*view, config.has_feature(reviews::GATE)),
            cluster: Arc::new(Cluster::new(view, authorizer.clone(), settings)),
            authorizer,
            deleted: namespace_lifecycle::Deleted::default(),
            quotas: Quotas::default(),
        })
    }

    /// Whether all informer caches are filled. Until then, the requests that need them wait.
    pub(crate) fn has_synced(&self) -> bool {
        self.cluster.has_synced() && self.policies.has_synced() && self.webhooks.has_synced()
    }

    /// Reloads the static manifests whenever they change. `server_id` identifies this API server in metrics.
    pub(crate) async fn follow(&self, server_id: &str) {
        self.cluster.settings.manifests.follow(server_id).await;
    }

    /// Runs mutating admission. The object has no UID yet, and no name if it uses `generateName`.
    ///
    /// `is_post` means that the name comes from the body and the URL has none.
    pub(crate) async fn mutate(&self, attributes: &mut Attributes, is_post: bool) -> Result<(), Status> {
        let mut policy_state = PolicyReinvocation::default();
        let mut webhook_state = WebhookReinvocation::default();
        self.mutate_builtin(attributes).await?;
        self.mutate_dynamic(attributes, &mut policy_state, &mut webhook_state).await?;
        if policy_state.is_changed || webhook_state.is_changed {
            (policy_state.is_reinvocation, webhook_state.is_reinvocation) = (true, true);
            self.mutate_builtin(attributes).await?;
            self.mutate_dynamic(attributes, &mut policy_state, &mut webhook_state).await?;
        }
        rbac::check_escalation(&self.authorizer, attributes, if is_post { "" } else { &attributes.name }).await
    }

    pub(crate) fn has_mutating_webhooks(&self) -> bool {
        self.webhooks.has_mutating(&self.cluster)
    }

    /// Runs mutating admission policies and webhooks.
    async fn mutate_dynamic(
        &self,
        attributes: &mut Attributes,
        policy_state: &mut PolicyReinvocation,
        webhook_state: &mut WebhookReinvocation,
    ) -> Result<(), Status> {
        let step = Step { enabled: self.enabled, name: "admit", operation: attributes.operation };
        run_plugin!(step, MutatingAdmissionPolicy, self.policies.mutate(&self.cluster, policy_state, attributes).await);
        run_plugin!(
            step,
            MutatingAdmissionWebhook,
            self.webhooks.mutate(&self.cluster, webhook_state, attributes).await
        );
        Ok(())
    }

    /// Runs the built-in mutating plugins.
    async fn mutate_builtin(&self, attributes: &mut Attributes) -> Result<(), Status> {
        let enabled = self.enabled;
        let cluster = &self.cluster;
        let step = Step { enabled, name: "admit", operation: attributes.operation };
        run_plugin!(step, NamespaceAutoProvision, optional::provision(cluster, attributes).await);
        run_plugin!(step, NamespaceLifecycle, namespace_lifecycle::check(cluster, &self.deleted, attributes).await);
        run_plugin!(step, LimitRanger, limit_ranger::mutate(cluster, attributes).await);
        run_plugin!(step, ServiceAccount, service_account::mutate(cluster, attributes).await);
        run_plugin!(step, NodeRestriction, node_restriction::check(cluster, &self.authorizer, attributes).await);
        run_plugin!(step, TaintNodesByCondition, infallible taints::mutate(attributes));
        optional::mutate(enabled, cluster, attributes).await?;
        run_plugin!(step, Priority, priority::mutate(cluster, attributes).await);
        run_plugin!(step, DefaultTolerationSeconds, infallible taints::tolerate(attributes, self.toleration_seconds));
        run_plugin!(step, DefaultStorageClass, infallible storage::set_class(cluster, attributes).await);
        run_plugin!(step, StorageObjectInUseProtection, infallible storage::protect(attributes));
        run_plugin!(step, RuntimeClass, runtime_class::mutate(cluster, attributes).await);
        run_plugin!(step, DefaultIngressClass, infallible ingress_class::mutate(cluster, attributes).await);
        run_plugin!(step, PodTopologyLabels, pod_node::label(cluster, attributes).await);
        Ok(())
    }

    /// Runs validating admission on the object as it would be stored.
    pub async fn validate(&self, attributes: &mut Attributes) -> Result<(), Status> {
        let enabled = self.enabled;
        let cluster = &self.cluster;
        let step = Step { enabled, name: "validate", operation: attributes.operation };
        run_plugin!(step, LimitRanger, limit_ranger::validate(cluster, attributes).await);
        run_plugin!(step, ServiceAccount, service_account::validate(cluster, attributes).await);
        if let Some(images) = &cluster.settings.images {
            run_plugin!(step, ImagePolicyWebhook, Box::pin(images.check(attributes)).await);
        }
        run_plugin!(
            step,
            PodSecurity,
            pod_security::validate(&cluster.settings.pod_security, cluster, attributes).await
        );
        run_plugin!(
            step,
            PodSecurityByAuthor,
            Box::pin(pod_security::by_author::validate(&cluster.settings.pod_security, cluster, attributes)).await
        );
        run_plugin!(step, Priority, priority::validate(cluster, attributes).await);
        run_plugin!(
            step,
            OwnerReferencesPermissionEnforcement,
            owner_references::validate(&self.authorizer, cluster, attributes).await
        );
        run_plugin!(step, PersistentVolumeClaimResize, storage::check_resize(cluster, attributes).await);
        run_plugin!(step, RuntimeClass, runtime_class::validate(cluster, attributes).await);
        certificates::validate(enabled, &self.authorizer, attributes).await?;
        optional::validate(enabled, cluster, attributes).await?;
        run_plugin!(step, PodGroupWorkloadExists, pod_group::validate(cluster, attributes).await);
        run_plugin!(step, NodeDeclaredFeatureValidator, pod_node::check_features(cluster, attributes).await);
        run_plugin!(step, PodResizeValidator, pod_node::check_resize(cluster, attributes).await);
        run_plugin!(step, ValidatingAdmissionPolicy, self.policies.validate(cluster, attributes).await);
        run_plugin!(step, ValidatingAdmissionWebhook, self.webhooks.validate(cluster, attributes).await);
        run_plugin!(step, ResourceQuota, self.quotas.charge(cluster, attributes).await);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
