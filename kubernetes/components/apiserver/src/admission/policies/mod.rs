//! ValidatingAdmissionPolicy and MutatingAdmissionPolicy: CEL policies and the bindings that put them into effect.

mod cel_authorizer;
pub mod input;
mod merge;
mod mutating;
mod params;
mod policy;
mod validating;

use std::{collections::HashSet, sync::Arc};

pub use cel_authorizer::DecisionCache;
use schema::Object;

use self::params::Param;
pub use self::policy::{Binding, Policy};
use super::{cluster::Cluster, manifests::Source, matching::MatchedVersion, reviews::is_review};
use crate::{
    api::{Attributes, Status},
    loopback::{
        View,
        informer::{InformerCache, Objects},
    },
};

const GROUP: &str = "admissionregistration.k8s.io";

/// Policies and bindings are exempt from the policies in the API, so that a broken one can always be removed.
fn is_exempt(attributes: &Attributes) -> bool {
    attributes.group == GROUP && !attributes.resource.ends_with("webhookconfigurations")
}

/// The informer caches of either the mutating or the validating policies and bindings.
struct Policies {
    policies: Objects<Arc<Policy>>,
    bindings: Objects<Arc<Binding>>,
}

pub struct Engine {
    mutating: Policies,
    validating: Policies,
}

/// The reinvocation state of mutating policies for one request. It works like that of webhooks.
#[derive(Default)]
pub struct PolicyReinvocation {
    /// Whether this is the second and last pass.
    pub is_reinvocation: bool,
    /// Whether a policy changed the object, so that the chain must run again.
    pub is_changed: bool,
    invoked: HashSet<String>,
    to_reinvoke: HashSet<String>,
    last: Object,
}

/// A matching policy and binding, with one parameter object.
struct Invocation {
    policy: Arc<Policy>,
    binding: Arc<Binding>,
    params: Param,
    matched: MatchedVersion,
}

impl Invocation {
    /// `None` if the parameter object cannot be read, and the policy ignores its failures.
    async fn load_params(&self, cluster: &Cluster) -> Result<Option<Arc<Object>>, Status> {
        self.policy.apply_failure_policy(self.params.load(cluster, &self.policy).await)
    }
}

impl Policy {
    /// `None` for an error that `failurePolicy: Ignore` lets pass.
    fn apply_failure_policy<T>(&self, result: Result<T, Status>) -> Result<Option<T>, Status> {
        match result {
            Err(_) if self.program.ignores_failures => Ok(None),
            result => result.map(Some),
        }
    }
}

/// A misconfigured binding.
struct BindingError {
    policy: Arc<Policy>,
    binding: Arc<Binding>,
    error: String,
}

impl Engine {
    pub fn new(view: &dyn View) -> Self {
        let of = |kind: &str| Policies {
            policies: InformerCache::new(view, GROUP, &format!("{kind}admissionpolicies")),
            bindings: InformerCache::new(view, GROUP, &format!("{kind}admissionpolicybindings")),
        };
        Self { mutating: of("mutating"), validating: of("validating") }
    }

    pub fn has_synced(&self) -> bool {
        [&self.mutating, &self.validating].iter().all(|kind| kind.policies.has_synced() && kind.bindings.has_synced())
    }
}

/// Pairs policies with their bindings. A policy without a binding has no effect.
fn bind(policies: &[Arc<Policy>], bindings: &[Arc<Binding>]) -> Vec<(Arc<Policy>, Vec<Arc<Binding>>)> {
    let own = |policy: &Policy| Vec::from_iter(bindings.iter().filter(|it| it.policy == policy.name).cloned());
    policies.iter().map(|policy| (policy.clone(), own(policy))).filter(|(_, own)| !own.is_empty()).collect()
}

impl Policies {
    /// The policies that may see a request, with their bindings: those from manifests, then those in the API.
    async fn bound(
        &self,
        manifests: &Source,
        attributes: &Attributes,
    ) -> Result<Vec<(Arc<Policy>, Vec<Arc<Binding>>)>, Status> {
        if is_review(attributes) {
            return Ok(Vec::new());
        }
        let mut bound = manifests.loaded().map(|loaded| bind(&loaded.policies, &loaded.bindings)).unwrap_or_default();
        if !is_exempt(attributes) {
            self.policies.check_readable("").await?;
            self.bindings.check_readable("").await?;
            bound.extend(bind(&self.policies.list("").await, &self.bindings.list("").await));
        }
        Ok(bound)
    }

    /// The invocations for a request, and the matching bindings that are misconfigured.
    async fn invocations(
        &self,
        cluster: &Cluster,
        manifests: &Source,
        attributes: &Attributes,
    ) -> Result<(Vec<Invocation>, Vec<BindingError>), Status> {
        let mut invocations = Vec::new();
        let mut binding_errors = Vec::new();
        for (policy, own) in self.bound(manifests, attributes).await? {
            let matched = policy.matching.matched_version(cluster, attributes).await;
            let Some(matched) = policy.apply_failure_policy(matched)?.flatten() else { continue };
            for binding in &own {
                let bound = binding.matching.matched_version(cluster, attributes).await;
                if policy.apply_failure_policy(bound)?.flatten().is_none() {
                    continue;
                }
                match params::collect(cluster, attributes, &policy, binding).await {
                    Ok(all) => invocations.extend(all.into_iter().map(|params| Invocation {
                        policy: policy.clone(),
                        binding: binding.clone(),
                        params,
                        matched: matched.clone(),
                    })),
                    Err(_) if policy.program.ignores_failures => {}
                    Err(error) => {
                        let error = format!("failed to configure binding: {error}");
                        binding_errors.push(BindingError { policy: policy.clone(), binding: binding.clone(), error });
                    }
                }
            }
        }
        Ok((invocations, binding_errors))
    }
}

/// The request's namespace object, or null for a cluster-scoped resource.
async fn namespace(cluster: &Cluster, attributes: &Attributes) -> Result<Object, Status> {
    if attributes.namespace.is_empty() || attributes.group.is_empty() && attributes.resource == "namespaces" {
        return Ok(Object::Null);
    }
    let found = cluster.namespace(&attributes.namespace).await?;
    let found = found.ok_or_else(|| Status::not_found("", "namespaces", &attributes.namespace))?;
    Ok(input::namespace_object(&found))
}

#[cfg(test)]
mod tests;
