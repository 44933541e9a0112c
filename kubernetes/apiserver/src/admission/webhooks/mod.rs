//! The MutatingAdmissionWebhook and ValidatingAdmissionWebhook plugins.

mod credentials;
mod hook;
mod review;

use std::{collections::HashSet, sync::Arc, time::Instant};

use schema::{Encoding, Object, Strictness, patch::apply_json_patch};
use serde_json::json;

pub use self::{credentials::Credentials, review::request as admission_review};
use self::{
    hook::{Hook, Hooks},
    review::Answer,
};
use super::{
    Attributes,
    cluster::Cluster,
    matching::Form,
    policies::{
        Answers,
        input::{self, Seen},
    },
};
use crate::{
    Status, View,
    metrics::steps,
    mirror::{Mirror, Objects},
};

/// The key prefix of audit annotations that record a webhook's patch.
pub const PATCH_ANNOTATION: &str = "patch.webhook.admission.k8s.io/";

pub struct Webhooks {
    mutating: Objects<Hooks>,
    validating: Objects<Hooks>,
}

/// The reinvocation state for one request. An `IfNeeded` webhook is called again if the object changed after its call.
#[derive(Default)]
pub struct Rounds {
    /// Whether this is the second and last pass.
    pub is_second: bool,
    /// Whether a webhook changed the object, so that the chain must run again.
    pub is_changed: bool,
    asked: HashSet<String>,
    again: HashSet<String>,
    last: Object,
}

enum Failure {
    /// The call failed. The webhook's `failurePolicy` applies.
    Call(String),
    Status(Status),
}

/// The admissionregistration group is exempt, so that a broken webhook can always be removed.
fn is_exempt(attributes: &Attributes) -> bool {
    attributes.group == "admissionregistration.k8s.io"
}

/// All webhooks, ordered by configuration name.
async fn hooks(of: &Objects<Hooks>) -> Vec<Arc<Hook>> {
    of.synced().await;
    of.read().list("").flat_map(|hooks| hooks.iter().cloned()).collect()
}

impl Webhooks {
    pub fn new(view: &dyn View) -> Self {
        let of = |resource: &str| Mirror::new(view, "admissionregistration.k8s.io", resource);
        Self { mutating: of("mutatingwebhookconfigurations"), validating: of("validatingwebhookconfigurations") }
    }

    pub fn has_mutating(&self) -> bool {
        self.mutating.read().list("").next().is_some()
    }

    pub async fn mutate(
        &self,
        cluster: &Cluster,
        rounds: &mut Rounds,
        attributes: &mut Attributes,
    ) -> Result<(), Status> {
        if is_exempt(attributes) {
            return Ok(());
        }
        let hooks = hooks(&self.mutating).await;
        if hooks.is_empty() {
            return Ok(());
        }
        if rounds.is_second && rounds.last != attributes.object {
            rounds.again.extend(rounds.asked.drain());
        }
        for (at, hook) in hooks.iter().enumerate() {
            let form = wants(hook, cluster, attributes).await?;
            let Some(form) = form.filter(|_| !rounds.is_second || rounds.again.contains(&hook.id)) else { continue };
            let place = format!("round_{}_index_{at}", u8::from(rounds.is_second));
            let answer = ask(hook, &form, cluster, attributes, true).await;
            let changed = match take(hook, attributes, answer) {
                Ok(Some(patch)) => {
                    let changed = change(hook, &form, cluster, attributes, &patch).await?;
                    let told = note(hook, &format!(r#""patch":{patch},"patchType":"JSONPatch""#));
                    attributes.annotations.insert(format!("{PATCH_ANNOTATION}{place}"), told);
                    changed
                }
                Ok(None) => false,
                Err(Failure::Status(status)) => return Err(status),
                Err(Failure::Call(error)) => {
                    fail(hook, attributes, &error, "mutation.webhook.admission.k8s.io", rounds.is_second, at)?;
                    false
                }
            };
            let told = note(hook, &format!(r#""mutated":{changed}"#));
            attributes.annotations.insert(format!("mutation.webhook.admission.k8s.io/{place}"), told);
            if changed {
                rounds.again.extend(rounds.asked.drain());
                rounds.is_changed = true;
            }
            if hook.is_repeated {
                rounds.asked.insert(hook.id.clone());
            }
        }
        rounds.last = attributes.object.clone();
        Ok(())
    }

    /// Calls all matching webhooks concurrently. The first rejection in configuration order is returned.
    pub async fn validate(&self, cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
        if is_exempt(attributes) {
            return Ok(());
        }
        let mut wanting: Vec<(Arc<Hook>, Form)> = Vec::new();
        for hook in hooks(&self.validating).await {
            if let Some(form) = wants(&hook, cluster, attributes).await? {
                wanting.push((hook, form));
            }
        }
        let seen: &Attributes = attributes;
        let answers = wanting.iter().map(|(hook, form)| ask(hook, form, cluster, seen, false));
        let answers = futures::future::join_all(answers).await;
        let mut result = Ok(());
        for (at, ((hook, _), answer)) in wanting.iter().zip(answers).enumerate() {
            let judged = match take(hook, attributes, answer) {
                Ok(_) => Ok(()),
                Err(Failure::Status(status)) => Err(status),
                Err(Failure::Call(error)) => {
                    fail(hook, attributes, &error, "validating.webhook.admission.k8s.io", false, at)
                }
            };
            result = result.and(judged);
        }
        result
    }
}

/// Formats an audit annotation. `more` holds further JSON members, as text because their order is fixed.
fn note(hook: &Hook, more: &str) -> String {
    format!(r#"{{"configuration":{},"webhook":{},{more}}}"#, json!(hook.configuration), json!(hook.name))
}

/// The version in which the webhook receives the request, or `None` if its rules or match conditions exclude it.
async fn wants(hook: &Hook, cluster: &Cluster, attributes: &Attributes) -> Result<Option<Form>, Status> {
    let Some(form) = hook.matching.form(cluster, attributes).await? else { return Ok(None) };
    let Some(conditions) = &hook.conditions else { return Ok(Some(form)) };
    let (nothing, answers) = (Object::Null, Answers::default());
    let shown = form.of(cluster, attributes).await?;
    let request = input::request(&shown, attributes);
    let seen = Seen { attributes: &shown, request: &request, params: &nothing, namespace: &nothing, answers: &answers };
    match answers.settle(&cluster.authorizer, || conditions.hold(&seen.input())).await {
        Ok(hold) => Ok(hold.then_some(form)),
        Err(_) if hook.is_optional => Ok(None),
        Err(error) => Err(attributes.forbidden(&error)),
    }
}

async fn ask(
    hook: &Hook,
    form: &Form,
    cluster: &Cluster,
    attributes: &Attributes,
    is_mutating: bool,
) -> Result<Answer, Failure> {
    let began = Instant::now();
    let answer = call(hook, form, cluster, attributes, is_mutating).await;
    let rejection = match &answer {
        Ok(answer) => (!answer.allowed).then(|| ("no_error", review::refusal(hook, &answer.status).code)),
        Err(Failure::Call(_)) => (!hook.is_optional).then_some(("calling_webhook_error", 500)),
        Err(Failure::Status(status)) => Some(("apiserver_internal_error", status.code)),
    };
    steps::webhook(&hook.name, is_mutating, attributes, began, rejection);
    answer
}

async fn call(
    hook: &Hook,
    form: &Form,
    cluster: &Cluster,
    attributes: &Attributes,
    is_mutating: bool,
) -> Result<Answer, Failure> {
    if attributes.dry_run && !hook.is_harmless {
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
    let shown = form.of(cluster, attributes).await.map_err(Failure::Status)?;
    let left = attributes.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
    let review = remote.post_within(&review::request(&shown, attributes, &uid, version), hook.timeout, left).await;
    let review = review.map_err(|error| Failure::Call(format!("failed to call webhook: {error}")))?;
    let answer = review::answer(&review, &uid, version, is_mutating);
    answer.map_err(|error| Failure::Call(format!("received invalid webhook response: {error}")))
}

/// Records the response's warnings and audit annotations, and returns its patch.
fn take(hook: &Hook, attributes: &mut Attributes, answer: Result<Answer, Failure>) -> Result<Option<Object>, Failure> {
    let answer = answer?;
    let annotations = answer.annotations.into_iter().map(|(key, value)| (format!("{}/{key}", hook.name), value));
    attributes.annotations.extend(annotations);
    attributes.warnings.extend(answer.warnings);
    if answer.allowed { Ok(answer.patch) } else { Err(Failure::Status(review::refusal(hook, &answer.status))) }
}

/// Applies `failurePolicy` to a failed call. Failing open is recorded in an audit annotation.
fn fail(
    hook: &Hook,
    attributes: &mut Attributes,
    error: &str,
    prefix: &str,
    is_second: bool,
    at: usize,
) -> Result<(), Status> {
    tracing::warn!(webhook = hook.name, error, ignored = hook.is_optional, "a webhook could not be called");
    if !hook.is_optional {
        return Err(Status::internal(&format!("failed calling webhook {:?}: {error}", hook.name)));
    }
    let key = format!("failed-open.{prefix}/round_{}_index_{at}", u8::from(is_second));
    attributes.annotations.insert(key, hook.name.clone());
    Ok(())
}

/// Applies a webhook's patch, and returns whether the object changed.
async fn change(
    hook: &Hook,
    form: &Form,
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
    let mut object = form.of(cluster, attributes).await?.into_owned().object;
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
    let object = form.back(cluster, attributes, object).await?;
    let changed = object != attributes.object;
    attributes.object = object;
    Ok(changed)
}

#[cfg(test)]
mod tests;
