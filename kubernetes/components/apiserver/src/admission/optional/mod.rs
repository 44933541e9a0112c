//! Admission plugins that are disabled by default.

mod events;
mod images;
mod namespaces;
mod node_selector;
mod pods;

use std::collections::HashSet;

use schema::ObjectExt;

use super::{
    cluster::Cluster,
    plugins::{Plugin, Plugins},
};
use crate::api::{Attributes, Status};

pub use events::EventLimits;
pub use images::ImagePolicy;
pub use namespaces::provision;
pub use node_selector::NodeSelectors;

/// Runs the optional plugins that mutate pods. Their place in the chain is between ImagePolicyWebhook and Priority.
pub async fn mutate(enabled: Plugins, cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
    if !attributes.is_pod() || !attributes.is_create() && !attributes.is_update() {
        return Ok(());
    }
    if enabled.has(Plugin::AlwaysPullImages) {
        pods::pull_always(attributes);
    }
    if enabled.has(Plugin::PodNodeSelector) && attributes.is_create() {
        let selector = node_selector::merged(cluster, attributes).await?;
        if !selector.is_empty() {
            attributes.object["spec"]["nodeSelector"] = selector.into();
        }
    }
    if enabled.has(Plugin::PodTolerationRestriction) {
        namespaces::tolerate(cluster, attributes).await?;
    }
    if enabled.has(Plugin::ExtendedResourceToleration) {
        pods::tolerate_resources(attributes);
    }
    Ok(())
}

pub async fn validate(enabled: Plugins, cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    let is_written = attributes.is_create() || attributes.is_update();
    let namespace = &attributes.namespace;
    let is_namespaced = !namespace.is_empty() && !attributes.is("", "namespaces");
    if enabled.has(Plugin::NamespaceExists) && is_namespaced && cluster.namespace(namespace).await?.is_none() {
        return Err(Status::not_found("", "namespaces", namespace));
    }
    if enabled.has(Plugin::AlwaysPullImages) && attributes.is_pod() && is_written {
        pods::check_pull_policies(attributes)?;
    }
    if enabled.has(Plugin::LimitPodHardAntiAffinityTopology) && attributes.is_pod() && is_written {
        pods::check_affinity(attributes)?;
    }
    if enabled.has(Plugin::PodNodeSelector) && attributes.is_pod() && attributes.is_create() {
        node_selector::merged(cluster, attributes).await?;
    }
    if enabled.has(Plugin::PodTolerationRestriction) && attributes.is_pod() && is_written {
        namespaces::check_tolerations(cluster, attributes).await?;
    }
    if let Some(limits) = cluster.settings.events.as_ref().filter(|_| enabled.has(Plugin::EventRateLimit) && is_written)
    {
        limits.check(attributes)?;
    }
    if enabled.has(Plugin::DenyServiceExternalIPs) && attributes.is("", "services") && is_written {
        let old: HashSet<_> = attributes.old().items("/spec/externalIPs").iter().collect();
        if attributes.object.items("/spec/externalIPs").iter().any(|address| !old.contains(address)) {
            return Err(attributes.forbidden("Use of external IPs is denied by admission control"));
        }
    }
    if enabled.has(Plugin::AlwaysDeny) {
        return Err(attributes.forbidden("admission control is denying all modifications"));
    }
    Ok(())
}
