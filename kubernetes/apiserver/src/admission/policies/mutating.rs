//! The MutatingAdmissionPolicy plugin.

use schema::{Object, ObjectExt};

use super::{
    super::{Attributes, cluster::Cluster},
    Answers, Engine, Turn, Turns,
    input::{self, Seen},
    merge, namespace,
};
use crate::Status;

/// A rejection's message, and whether an expression caused it.
struct Refusal {
    message: String,
    is_invalid: bool,
}

impl Refusal {
    fn new(policy: &str, binding: &str, error: &str, is_invalid: bool) -> Refusal {
        Refusal { message: format!("policy '{policy}' with binding '{binding}' denied request: {error}"), is_invalid }
    }
}

impl Engine {
    pub async fn mutate(
        &self,
        cluster: &Cluster,
        turns: &mut Turns,
        attributes: &mut Attributes,
    ) -> Result<(), Status> {
        let (due, faults) = self.mutating.turns(cluster, attributes).await?;
        if due.is_empty() && faults.is_empty() {
            return Ok(());
        }
        if turns.is_second && turns.last != attributes.object {
            turns.again.extend(turns.asked.drain());
        }
        let mut refusals: Vec<Refusal> = faults
            .iter()
            .map(|fault| Refusal::new(&fault.policy.name, &fault.binding.name, &fault.error, false))
            .collect();
        let (namespace, answers) = (namespace(cluster, attributes).await?, Answers::default());
        for turn in &due {
            let Turn { policy, binding, .. } = turn;
            let key = format!("{}/{}/{}/{}", policy.name, binding.name, turn.params.namespace(), turn.params.name());
            let is_due = !turns.is_second || turns.again.contains(&key);
            let (object, errors) = take(turn, cluster, attributes, &namespace, &answers, is_due).await?;
            if !policy.program.ignores_failures {
                refusals.extend(errors.iter().map(|error| Refusal::new(&policy.name, &binding.name, error, true)));
            }
            let Some(object) = object else { continue };
            if object != attributes.object {
                attributes.object = object;
                turns.again.extend(turns.asked.drain());
                turns.is_changed = true;
            }
            if policy.is_repeated {
                turns.asked.insert(key);
            }
        }
        turns.last = attributes.object.clone();
        let Some(first) = refusals.first() else { return Ok(()) };
        let mut status = attributes.forbidden("");
        status.message.clone_from(&first.message);
        if first.is_invalid {
            status.reason = "Invalid".to_owned();
        }
        Err(refusals.iter().fold(status, |status, refusal| status.cause("", "", &refusal.message)))
    }
}

/// Returns the mutated object, or `None` if the policy is skipped, and the errors. A failed mutation is not applied.
async fn take(
    turn: &Turn,
    cluster: &Cluster,
    attributes: &Attributes,
    namespace: &Object,
    answers: &Answers,
    is_due: bool,
) -> Result<(Option<Object>, Vec<String>), Status> {
    let program = &turn.policy.program;
    let mut shown = turn.form.of(cluster, attributes).await?.into_owned();
    let request = input::request(&shown, attributes);
    let params = &*turn.params;
    let first = Seen { attributes: &shown, request: &request, params, namespace, answers };
    match answers.settle(&cluster.authorizer, || program.wants(&first.input())).await {
        Ok(true) if is_due => {}
        Ok(_) => return Ok((None, Vec::new())),
        Err(error) => return Ok((None, vec![error])),
    }
    let mut errors = Vec::new();
    if shown.object.is_null() {
        return Ok((Some(Object::Null), errors));
    }
    let Some(of) = cluster.type_of(&shown.object).await? else {
        let (version, kind) = (shown.object.text("/apiVersion"), shown.object.text("/kind"));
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
            let seen = Seen { attributes: &shown, request: &request, params, namespace, answers };
            answers.settle(&cluster.authorizer, || program.mutation(number, &seen.input())).await
        };
        let Some(mutation) = mutation else { break };
        match mutation.and_then(|mutation| merge::changed(&shown.object, mutation, &of)) {
            Ok(object) => shown.object = object,
            Err(error) => errors.push(error),
        }
    }
    Ok((Some(turn.form.back(cluster, attributes, shown.object).await?), errors))
}
