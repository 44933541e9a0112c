//! The ValidatingAdmissionPolicy plugin.

use std::{collections::BTreeMap, time::Instant};

use cel_rules::Denial;
use serde_json::json;

use super::{
    super::cluster::Cluster,
    DecisionCache, Engine, Invocation,
    input::{self, Activation},
    namespace,
};
use crate::{
    api::{Attributes, Status},
    metrics,
};

const FAILURES_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";
/// The audit annotation has only this many failures, as upstream.
const AUDITED_FAILURES_MAX: usize = 50;

/// A rejection's message, which names policy and binding, and its reason, which may be empty.
struct Rejection(String, String);

impl Rejection {
    fn new(policy: &str, binding: &str, message: &str, reason: &str) -> Rejection {
        let by = format!("ValidatingAdmissionPolicy '{policy}' with binding '{binding}'");
        Rejection(format!("{by} denied request: {message}"), reason.to_owned())
    }
}

impl Engine {
    pub async fn validate(&self, cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
        let manifests = &cluster.settings.manifests.validating_policies;
        let (invocations, binding_errors) = self.validating.invocations(cluster, manifests, attributes).await?;
        if invocations.is_empty() && binding_errors.is_empty() {
            return Ok(());
        }
        let mut rejections: Vec<Rejection> = binding_errors
            .iter()
            .map(|fault| Rejection::new(&fault.policy.name, &fault.binding.name, &fault.error, ""))
            .collect();
        let namespace = namespace(cluster, attributes).await?;
        let decisions = DecisionCache::default();
        let mut notes: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut audited = Vec::new();
        for invocation in &invocations {
            let Some(params) = invocation.load_params(cluster).await? else { continue };
            let began = Instant::now();
            let verdict = {
                let versioned = invocation.matched.of(cluster, attributes).await;
                let Some(versioned) = invocation.policy.apply_failure_policy(versioned)? else { continue };
                let request = input::request(&versioned, attributes);
                let activation = Activation {
                    attributes: &versioned,
                    request: &request,
                    params: &params,
                    namespace: &namespace,
                    decisions: &decisions,
                };
                decisions.resolve(&cluster.authorizer, || invocation.policy.program.validate(&activation.input())).await
            };
            let policy = &invocation.policy.name;
            let binding = &invocation.binding.name;
            let took = began.elapsed();
            for denial in &verdict.denials {
                for action in &invocation.binding.actions {
                    metrics::admission::validation_failed(policy, binding, action, &denial.message, took);
                }
                rejections.extend(apply_actions(invocation, denial, attributes, &mut audited));
            }
            rejections.extend(verdict.note_failures.iter().map(|why| Rejection::new(policy, binding, why, "")));
            for (key, value) in verdict.notes {
                let known = notes.entry(format!("{policy}/{key}")).or_default();
                if !known.contains(&value) {
                    known.push(value);
                }
            }
        }
        attributes.annotations.extend(notes.into_iter().map(|(key, values)| (key, values.join(", "))));
        if !audited.is_empty() {
            attributes.annotations.insert(FAILURES_ANNOTATION.to_owned(), format!("[{}]", audited.join(",")));
        }
        let Some(Rejection(message, reason)) = rejections.into_iter().next() else { return Ok(()) };
        let mut status = attributes.forbidden(&message).cause("", "", &message);
        status.code = match reason.as_str() {
            "Unauthorized" => 401,
            "Forbidden" => 403,
            "RequestEntityTooLarge" => 413,
            _ => 422,
        };
        status.reason = if reason.is_empty() { "Invalid".to_owned() } else { reason };
        Err(status)
    }
}

/// Applies the binding's `validationActions` to a failed validation. Returns a rejection for `Deny`, and adds to
/// `audited` for `Audit`.
fn apply_actions(
    invocation: &Invocation,
    denial: &Denial,
    attributes: &mut Attributes,
    audited: &mut Vec<String>,
) -> Option<Rejection> {
    let policy = &invocation.policy.name;
    let binding = &invocation.binding;
    let Denial { index, message, reason } = denial;
    let mut rejection = None;
    for action in &binding.actions {
        match action.as_str() {
            "Deny" => rejection = Some(Rejection::new(policy, &binding.name, message, reason)),
            "Warn" => attributes.warnings.push(format!(
                "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{}': {message}",
                binding.name
            )),
            _ if audited.len() == AUDITED_FAILURES_MAX => {}
            _ => {
                // The JSON is formatted by hand to keep upstream's field order.
                let [message, policy, name] = [message, policy, &binding.name].map(|text| json!(text));
                audited.push(format!(
                    r#"{{"message":{message},"policy":{policy},"binding":{name},"expressionIndex":{index},"validationActions":{}}}"#,
                    json!(binding.actions)
                ));
            }
        }
    }
    rejection
}
