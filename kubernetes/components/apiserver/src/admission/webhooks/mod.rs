//! The MutatingAdmissionWebhook and ValidatingAdmissionWebhook plugins.

mod credentials;
mod hook;
mod review;

use std::{collections::HashSet, sync::Arc, time::Instant};

use schema::{Encoding, Object, Strictness, patch::apply_json_patch};
use serde_json::json;

use self::review::Response;
pub use self::{
    credentials::Credentials,
    hook::{Hook, Hooks},
    review::request as admission_review,
};
use super::{
    cluster::Cluster,
    manifests::Source,
    matching::MatchedVersion,
    policies::{
        DecisionCache,
        input::{self, Activation},
    },
    reviews::is_review,
};
use crate::{
    api::{Attributes, Status},
    loopback::{
        View,
        informer::{InformerCache, Objects},
    },
    metrics::steps,
};

/// The key prefix of audit annotations that record a webhook's patch.
pub const PATCH_ANNOTATION: &str = "patch.webhook.admission.k8s.io/";

pub struct Webhooks {
    mutating: Objects<Hooks>,
    validating: Objects<Hooks>,
    excludes_reviews: bool,
}

/// The reinvocation state for one request. An `IfNeeded` webhook is called again if the object changed after its call.
#[derive(Default)]
pub struct WebhookReinvocation {
    /// Whether this is the second and last pass.
    pub is_reinvocation: bool,
    /// Whether a webhook changed the object, so that the chain must run again.
    pub is_changed: bool,
    invoked: HashSet<String>,
    to_reinvoke: HashSet<String>,
    last: Object,
}

enum Failure {
    /// The call failed. The webhook's `failurePolicy` applies.
    Call(String),
    Status(Status),
}

/// The admissionregistration group is exempt from the webhooks in the API, so that a broken webhook can always be removed.
fn is_exempt(attributes: &Attributes) -> bool {
    attributes.group == "admissionregistration.k8s.io"
}

impl Webhooks {
    pub fn new(view: &dyn View, excludes_reviews: bool) -> Self {
        let of = |resource: &str| InformerCache::new(view, "admissionregistration.k8s.io", resource);
        Self {
            mutating: of("mutatingwebhookconfigurations"),
            validating: of("validatingwebhookconfigurations"),
            excludes_reviews,
        }
    }

    pub fn has_synced(&self) -> bool {
        self.mutating.has_synced() && self.validating.has_synced()
    }

    pub fn has_mutating(&self, cluster: &Cluster) -> bool {
        let manifests = cluster.settings.manifests.mutating_webhooks.loaded();
        manifests.is_some_and(|loaded| !loaded.hooks.is_empty()) || self.mutating.read().list("").next().is_some()
    }

    /// The webhooks that may see a request: those from manifests, then those in the API, each by configuration name.
    async fn hooks(
        &self,
        manifests: &Source,
        stored: &Objects<Hooks>,
        attributes: &Attributes,
    ) -> Result<Vec<Arc<Hook>>, Status> {
        if self.excludes_reviews && is_review(attributes) {
            return Ok(Vec::new());
        }
        let mut hooks = manifests.loaded().map(|loaded| loaded.hooks.clone()).unwrap_or_default();
        if !is_exempt(attributes) {
            stored.check_readable("").await?;
            hooks.extend(stored.read().list("").flat_map(|hooks| hooks.iter().cloned()));
        }
        Ok(hooks)
    }

    pub async fn mutate(
        &self,
        cluster: &Cluster,
        state: &mut WebhookReinvocation,
        attributes: &mut Attributes,
    ) -> Result<(), Status> {
        let hooks = self.hooks(&cluster.settings.manifests.mutating_webhooks, &self.mutating, attributes).await?;
        if hooks.is_empty() {
            return Ok(());
        }
        if state.is_reinvocation && state.last != attributes.object {
            state.to_reinvoke.extend(state.invoked.drain());
        }
        for (at, hook) in hooks.iter().enumerate() {
            let matched = match_hook(hook, cluster, attributes).await?;
            let Some(matched) = matched.filter(|_| !state.is_reinvocation || state.to_reinvoke.contains(&hook.id))
            else {
                continue;
            };
            let place = format!("round_{}_index_{at}", u8::from(state.is_reinvocation));
            let response = call_with_metrics(hook, &matched, cluster, attributes, true).await;
            let changed = match record_response(hook, attributes, response) {
                Ok(Some(patch)) => {
                    let changed = apply_patch(hook, &matched, cluster, attributes, &patch).await?;
                    let annotation = audit_annotation(hook, &format!(r#""patch":{patch},"patchType":"JSONPatch""#));
                    attributes.annotations.insert(format!("{PATCH_ANNOTATION}{place}"), annotation);
                    changed
                }
                Ok(None) => false,
                Err(Failure::Status(status)) => return Err(status),
                Err(Failure::Call(error)) => {
                    apply_failure_policy(
                        hook,
                        attributes,
                        &error,
                        "mutation.webhook.admission.k8s.io",
                        state.is_reinvocation,
                        at,
                    )?;
                    false
                }
            };
            let annotation = audit_annotation(hook, &format!(r#""mutated":{changed}"#));
            attributes.annotations.insert(format!("mutation.webhook.admission.k8s.io/{place}"), annotation);
            if changed {
                state.to_reinvoke.extend(state.invoked.drain());
                state.is_changed = true;
            }
            if hook.reinvoke_if_needed {
                state.invoked.insert(hook.id.clone());
            }
        }
        state.last = attributes.object.clone();
        Ok(())
    }

    /// Calls all matching webhooks concurrently. The first rejection in configuration order is returned.
    pub async fn validate(&self, cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
        let mut matching_hooks: Vec<(Arc<Hook>, MatchedVersion)> = Vec::new();
        let hooks = self.hooks(&cluster.settings.manifests.validating_webhooks, &self.validating, attributes).await?;
        for hook in hooks {
            if let Some(matched) = match_hook(&hook, cluster, attributes).await? {
                matching_hooks.push((hook, matched));
            }
        }
        let seen: &Attributes = attributes;
        let responses =
            matching_hooks.iter().map(|(hook, matched)| call_with_metrics(hook, matched, cluster, seen, false));
        let responses = futures::future::join_all(responses).await;
        let mut result = Ok(());
        for (at, ((hook, _), response)) in matching_hooks.iter().zip(responses).enumerate() {
            let outcome = match record_response(hook, attributes, response) {
                Ok(_) => Ok(()),
                Err(Failure::Status(status)) => Err(status),
                Err(Failure::Call(error)) => {
                    apply_failure_policy(hook, attributes, &error, "validating.webhook.admission.k8s.io", false, at)
                }
            };
            result = result.and(outcome);
        }
        result
    }
}

/// Formats an audit annotation. `more` holds further JSON members, as text because their order is fixed.
fn audit_annotation(hook: &Hook, more: &str) -> String {
    format!(r#"{{"configuration":{},"webhook":{},{more}}}"#, json!(hook.configuration), json!(hook.name))
}

/// The version in which the webhook receives the request, or `None` if its rules or match conditions exclude it.
async fn match_hook(hook: &Hook, cluster: &Cluster, attributes: &Attributes) -> Result<Option<MatchedVersion>, Status> {
    let Some(matched) = hook.matching.matched_version(cluster, attributes).await? else { return Ok(None) };
    let Some(conditions) = &hook.conditions else { return Ok(Some(matched)) };
    let nothing = Object::Null;
    let decisions = DecisionCache::default();
    let versioned = matched.of(cluster, attributes).await?;
    let request = input::request(&versioned, attributes);
    let seen = Activation {
        attributes: &versioned,
        request: &request,
        params: &nothing,
        namespace: &nothing,
        decisions: &decisions,
    };
    match decisions.resolve(&cluster.authorizer, || conditions.matches(&seen.input())).await {
        Ok(matches) => Ok(matches.then_some(matched)),
        Err(_) if hook.fails_open => Ok(None),
        Err(error) => Err(attributes.forbidden(&error.to_string())),
    }
}

async fn call_with_metrics(
    hook: &Hook,
    matched: &MatchedVersion,
    cluster: &Cluster,
    attributes: &Attributes,
    is_mutating: bool,
) -> Result<Response, Failure> {
    let began = Instant::now();
    let response = call(hook, matched, cluster, attributes, is_mutating).await;
    let rejection = match &response {
        Ok(response) => {
            (!response.allowed).then(|| ("no_error", review::rejection_status(hook, &response.status).code))
        }
        Err(Failure::Call(_)) => (!hook.fails_open).then_some(("calling_webhook_error", 500)),
        Err(Failure::Status(status)) => Some(("apiserver_internal_error", status.code)),
    };
    steps::webhook(&hook.name, is_mutating, attributes, began, rejection);
    response
}

async fn call(
    hook: &Hook,
    matched: &MatchedVersion,
    cluster: &Cluster,
    attributes: &Attributes,
    is_mutating: bool,
) -> Result<Response, Failure> {
    if attributes.dry_run && !hook.supports_dry_run {
        let why = format!("admission webhook {:?} does not support dry run", hook.name);
        return Err(Failure::Status(Status::bad_request(why)));
    }
    let version = hook.version.ok_or_else(|| {
        Failure::Call(
            "could not create admission objects: webhook does not accept known AdmissionReview versions (v1, v1beta1)"
                .to_owned(),
        )
    })?;
    let uid = uuid::Uuid::new_v4().to_string();
    let credentials = if is_mutating { &cluster.settings.mutating } else { &cluster.settings.validating };
    let remote = hook
        .remote(&cluster.view, credentials)
        .map_err(|error| Failure::Call(format!("could not get REST client: {error}")))?;
    let versioned = matched.of(cluster, attributes).await.map_err(Failure::Status)?;
    let left = attributes.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
    let review =
        remote.post_with_deadline(&review::request(&versioned, attributes, &uid, version), hook.timeout, left).await;
    let review = review.map_err(|error| Failure::Call(format!("failed to call webhook: {error}")))?;
    let response = review::parse_response(&review, &uid, version, is_mutating);
    response.map_err(|error| Failure::Call(format!("received invalid webhook response: {error}")))
}

/// Records the response's warnings and audit annotations, and returns its patch.
fn record_response(
    hook: &Hook,
    attributes: &mut Attributes,
    response: Result<Response, Failure>,
) -> Result<Option<Object>, Failure> {
    let response = response?;
    let annotations = response.annotations.into_iter().map(|(key, value)| (format!("{}/{key}", hook.name), value));
    attributes.annotations.extend(annotations);
    attributes.warnings.extend(response.warnings);
    if response.allowed {
        Ok(response.patch)
    } else {
        Err(Failure::Status(review::rejection_status(hook, &response.status)))
    }
}

/// Applies `failurePolicy` to a failed call. Failing open is recorded in an audit annotation.
fn apply_failure_policy(
    hook: &Hook,
    attributes: &mut Attributes,
    error: &str,
    prefix: &str,
    is_reinvocation: bool,
    at: usize,
) -> Result<(), Status> {
    tracing::warn!(webhook = hook.name, error, ignored = hook.fails_open, "failed to call admission webhook");
    if !hook.fails_open {
        return Err(Status::internal(&format!("failed calling webhook {:?}: {error}", hook.name)));
    }
    let key = format!("failed-open.{prefix}/round_{}_index_{at}", u8::from(is_reinvocation));
    attributes.annotations.insert(key, hook.name.clone());
    Ok(())
}

/// Applies a webhook's patch, and returns whether the object changed.
async fn apply_patch(
    hook: &Hook,
    matched: &MatchedVersion,
    cluster: &Cluster,
    attributes: &mut Attributes,
    patch: &Object,
) -> Result<bool, Status> {
    if attributes.object.is_null() {
        return Err(Status::internal(&format!(
            "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
            hook.name
        )));
    }
    let mut object = matched.of(cluster, attributes).await?.into_owned().object;
    apply_json_patch(&mut object, patch).map_err(|error| Status::internal(&error.to_string()))?;
    match cluster.type_of(&object).await? {
        Some(of) if of.openapi.is_empty() => schema::custom::default(&mut object, &of),
        Some(of) => {
            // A patch can write arbitrary JSON, so the result is decoded like a request body.
            let read = schema::decode(object.to_string().as_bytes(), &of, Encoding::Json, Strictness::Ignore);
            object = read.map_err(|error| Status::internal(&error.to_string()))?.object;
            schema::defaults::apply(&mut object, &of, schema::time::now());
        }
        None => {}
    }
    let object = matched.convert_back(cluster, attributes, object).await?;
    let changed = object != attributes.object;
    attributes.object = object;
    Ok(changed)
}

#[cfg(test)]
mod tests;
