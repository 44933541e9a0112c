//! The ValidatingAdmissionPolicy plugin.

use std::collections::BTreeMap;

use cel_rules::Denial;
use serde_json::json;

use super::{
    super::{Attributes, cluster::Cluster},
    Answers, Engine, Turn,
    input::{self, Seen},
    namespace,
};
use crate::Status;

/// A rejection's message, which names policy and binding, and its reason, which may be empty.
struct Refusal(String, String);

impl Refusal {
    fn new(policy: &str, binding: &str, message: &str, reason: &str) -> Refusal {
        let by = format!("ValidatingAdmissionPolicy '{policy}' with binding '{binding}'");
        Refusal(format!("{by} denied request: {message}"), reason.to_owned())
    }
}

impl Engine {
    pub async fn validate(&self, cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
        let (turns, faults) = self.validating.turns(cluster, attributes).await?;
        if turns.is_empty() && faults.is_empty() {
            return Ok(());
        }
        let mut refusals: Vec<Refusal> = faults
            .iter()
            .map(|fault| Refusal::new(&fault.policy.name, &fault.binding.name, &fault.error, ""))
            .collect();
        let (namespace, answers) = (namespace(cluster, attributes).await?, Answers::default());
        let mut notes: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for turn in &turns {
            let verdict = {
                let seen = turn.form.of(cluster, attributes).await?;
                let request = input::request(&seen, attributes);
                let seen = Seen {
                    attributes: &seen,
                    request: &request,
                    params: &turn.params,
                    namespace: &namespace,
                    answers: &answers,
                };
                answers.settle(&cluster.authorizer, || turn.policy.program.judge(&seen.input())).await
            };
            for denial in &verdict.denials {
                refusals.extend(carry_out(turn, denial, attributes));
            }
            let (policy, binding) = (&turn.policy.name, &turn.binding.name);
            refusals.extend(verdict.note_failures.iter().map(|why| Refusal::new(policy, binding, why, "")));
            for (key, value) in verdict.notes {
                let known = notes.entry(format!("{policy}/{key}")).or_default();
                if !known.contains(&value) {
                    known.push(value);
                }
            }
        }
        attributes.annotations.extend(notes.into_iter().map(|(key, values)| (key, values.join(", "))));
        let Some(Refusal(message, reason)) = refusals.into_iter().next() else { return Ok(()) };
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

/// Applies the binding's `validationActions` to a failed validation. Returns a rejection for `Deny`.
fn carry_out(turn: &Turn, denial: &Denial, attributes: &mut Attributes) -> Option<Refusal> {
    let (policy, binding) = (&turn.policy.name, &turn.binding);
    let Denial { index, message, reason } = denial;
    let mut refusal = None;
    for action in &binding.actions {
        match action.as_str() {
            "Deny" => refusal = Some(Refusal::new(policy, &binding.name, message, reason)),
            "Warn" => attributes.warnings.push(format!(
                "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{}': {message}",
                binding.name
            )),
            _ => {
                // The JSON is formatted by hand to keep upstream's field order.
                let [message, policy, name] = [message, policy, &binding.name].map(|text| json!(text));
                let note = format!(
                    r#"[{{"message":{message},"policy":{policy},"binding":{name},"expressionIndex":{index},"validationActions":{}}}]"#,
                    json!(binding.actions)
                );
                let key = "validation.policy.admission.k8s.io/validation_failure".to_owned();
                attributes.annotations.insert(key, note);
            }
        }
    }
    refusal
}
