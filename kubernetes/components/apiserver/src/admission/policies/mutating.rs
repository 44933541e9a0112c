//! The MutatingAdmissionPolicy plugin.

use std::time::Instant;

use schema::{Object, ObjectExt};

use super::{
    super::cluster::Cluster,
    DecisionCache, Engine, Invocation, PolicyReinvocation,
    input::{self, Activation},
    merge, namespace,
};
use crate::{
    api::{Attributes, Status},
    metrics,
};

/// A rejection's message, and whether an expression caused it.
struct Rejection {
    message: String,
    is_invalid: bool,
}

impl Rejection {
    fn new(policy: &str, binding: &str, error: &str, is_invalid: bool) -> Rejection {
        Rejection { message: format!("policy '{policy}' with binding '{binding}' denied request: {error}"), is_invalid }
    }
}

impl Engine {
    pub async fn mutate(
        &self,
        cluster: &Cluster,
        state: &mut PolicyReinvocation,
        attributes: &mut Attributes,
    ) -> Result<(), Status> {
        let manifests = &cluster.settings.manifests.mutating_policies;
        let (invocations, binding_errors) = self.mutating.invocations(cluster, manifests, attributes).await?;
        if invocations.is_empty() && binding_errors.is_empty() {
            return Ok(());
        }
        if state.is_reinvocation && state.last != attributes.object {
            state.to_reinvoke.extend(state.invoked.drain());
        }
        let mut rejections: Vec<Rejection> = binding_errors
            .iter()
            .map(|fault| Rejection::new(&fault.policy.name, &fault.binding.name, &fault.error, false))
            .collect();
        let namespace = namespace(cluster, attributes).await?;
        let decisions = DecisionCache::default();
        for invocation in &invocations {
            let Invocation { policy, binding, .. } = invocation;
            let Some(params) = invocation.load_params(cluster).await? else { continue };
            let key = format!("{}/{}/{}/{}", policy.name, binding.name, params.namespace(), params.name());
            let should_invoke = !state.is_reinvocation || state.to_reinvoke.contains(&key);
            let began = Instant::now();
            let (object, errors) =
                invoke(invocation, &params, cluster, attributes, &namespace, &decisions, should_invoke).await?;
            if object.is_some() || !errors.is_empty() {
                metrics::admission::mutation(
                    &policy.name,
                    &binding.name,
                    errors.first().map(String::as_str),
                    began.elapsed(),
                );
            }
            if !policy.program.ignores_failures {
                rejections.extend(errors.iter().map(|error| Rejection::new(&policy.name, &binding.name, error, true)));
            }
            let Some(object) = object else { continue };
            if object != attributes.object {
                attributes.object = object;
                state.to_reinvoke.extend(state.invoked.drain());
                state.is_changed = true;
            }
            if policy.reinvoke_if_needed {
                state.invoked.insert(key);
            }
        }
        state.last = attributes.object.clone();
        let Some(first) = rejections.first() else { return Ok(()) };
        let mut status = attributes.forbidden("");
        status.message.clone_from(&first.message);
        if first.is_invalid {
            status.reason = "Invalid".to_owned();
        }
        Err(rejections.iter().fold(status, |status, rejection| status.cause("", "", &rejection.message)))
    }
}

/// Returns the mutated object, or `None` if the policy is skipped, and the errors. A failed mutation is not applied.
async fn invoke(
    invocation: &Invocation,
    params: &Object,
    cluster: &Cluster,
    attributes: &Attributes,
    namespace: &Object,
    decisions: &DecisionCache,
    should_invoke: bool,
) -> Result<(Option<Object>, Vec<String>), Status> {
    let program = &invocation.policy.program;
    let versioned = invocation.matched.of(cluster, attributes).await;
    let Some(versioned) = invocation.policy.apply_failure_policy(versioned)? else { return Ok((None, Vec::new())) };
    let mut versioned = versioned.into_owned();
    let request = input::request(&versioned, attributes);
    let first = Activation { attributes: &versioned, request: &request, params, namespace, decisions };
    match decisions.resolve(&cluster.authorizer, || program.matches(&first.input())).await {
        Ok(true) if should_invoke => {}
        Ok(_) => return Ok((None, Vec::new())),
        Err(error) => return Ok((None, vec![error.to_string()])),
    }
    let mut errors = Vec::new();
    if versioned.object.is_null() {
        return Ok((Some(Object::Null), errors));
    }
    let Some(of) = cluster.type_of(&versioned.object).await? else {
        let version = versioned.object.text("/apiVersion");
        let kind = versioned.object.text("/kind");
        return Err(Status::new(
            503,
            "ServiceUnavailable",
            format!(
                "Resource kind {version}, Kind={kind} not found. There can be a delay between when \
                 CustomResourceDefinitions are created and when they are available."
            ),
        ));
    };
    for number in 0.. {
        let mutation = {
            let activation = Activation { attributes: &versioned, request: &request, params, namespace, decisions };
            decisions.resolve(&cluster.authorizer, || program.evaluate_mutation(number, &activation.input())).await
        };
        let Some(mutation) = mutation else { break };
        match mutation
            .map_err(merge::MergeError::from)
            .and_then(|mutation| merge::changed(&versioned.object, mutation, &of))
        {
            Ok(object) => versioned.object = object,
            Err(error) => errors.push(error.to_string()),
        }
    }
    Ok((Some(invocation.matched.convert_back(cluster, attributes, versioned.object).await?), errors))
}
