//! The `pods/eviction` subresource: deletes a pod if its PodDisruptionBudget allows it.

use std::sync::Arc;

use http::Response;
use local_volume::state::LAST_COPY;
use schema::{LabelSelector, Object, ObjectExt, time};
use serde_json::{Value, json};

use crate::{
    api::{Status, paths},
    http::{
        body::{self, Body},
        decode,
        document::document,
        resources::Request,
    },
    loopback::View,
    registry::{self, Change, DeleteOptions, WriteContext, loopback::LoopbackClient, strategies::pod::set_condition},
};

/// The maximum size of a budget's `status.disruptedPods`.
const DISRUPTED_PODS_MAX: usize = 2000;
const ATTEMPTS_MAX: usize = 10;
const VIOLATED: &str = "Cannot evict pod as it would violate the pod's disruption budget.";

pub async fn serve(request: &Request<'_>, body: Body) -> Result<Response<Body>, Status> {
    let encoder = request.encoder(false)?;
    let mut options = request.options("CreateOptions", false)?;
    let bytes = body::read(body).await?;
    let mut eviction = match decode::named(request.context, &bytes, "policy/v1.Eviction").await {
        Ok(eviction) => eviction,
        Err(_) => decode::named(request.context, &bytes, "policy/v1beta1.Eviction").await?,
    };
    let name = &request.context.target.info.name;
    if eviction.name() != name {
        return Err(Status::bad_request("name in URL does not match name in Eviction object"));
    }
    if eviction["deleteOptions"][registry::corrupt::OPTION] == true {
        let field = format!("deleteOptions.{}", registry::corrupt::OPTION);
        let cause =
            crate::api::Cause::invalid(&field, true, "can not be set for pod eviction, try after removing the option");
        return Err(Status::invalid("policy", "Eviction", name, &[cause]));
    }
    options.dry_run |= !eviction.items("/deleteOptions/dryRun").is_empty();
    let delete_options = match &eviction["deleteOptions"] {
        Value::Null => DeleteOptions::default(),
        options => DeleteOptions::read(options)?,
    };
    let call = request.call(&options);
    registry::metadata::place(&mut eviction, call.namespace)?;
    call.admit_create(eviction).await?;
    evict(&call, &delete_options).await?;
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    request.answer(201, &encoder, document(&encoder.accepted, &status)?)
}

async fn evict(call: &WriteContext<'_>, delete_options: &DeleteOptions) -> Result<(), Status> {
    let view = LoopbackClient(call.registry.clone());
    let pod = view.get("", "pods", call.namespace, call.name).await?;
    let mut options = delete_options.clone();
    let is_counted = pod.text("/status/phase") == "Running" && !pod.is_deleted();
    if is_counted {
        keep_last_copies(&view, &pod).await?;
        let mut budgets: Vec<Arc<Object>> = Vec::new();
        let mut keep = |budget: Arc<Object>| {
            if budgets.len() < 2 && matches(&budget, &pod) {
                budgets.push(budget);
            }
        };
        view.scan("policy", "poddisruptionbudgets", call.namespace, &mut keep).await?;
        if let Some(budget) = budgets.first() {
            if budgets.len() > 1 {
                let why =
                    "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
                return Err(Status::new(500, "", why));
            }
            if is_exempt_unhealthy(budget, &pod) {
                // The precondition ensures that the pod has not become ready in the meantime.
                options.resource_version.get_or_insert_with(|| pod.resource_version().to_owned());
            } else {
                consume_disruption(&view, call, budget, &pod).await?;
            }
        }
    }
    mark_and_delete(call, options).await
}

/// Makes a drain wait while the pod's node has the only current copy of one of its replicated volumes.
async fn keep_last_copies(view: &LoopbackClient, pod: &Object) -> Result<(), Status> {
    let find = async |resource: &str, namespace: &str, name: &str| match view.get("", resource, namespace, name).await {
        Err(status) if status.is_not_found() => Ok(Arc::default()),
        found => found,
    };
    let node = pod.text("/spec/nodeName");
    let names = pod.items("/spec/volumes").iter().map(|volume| volume.text("/persistentVolumeClaim/claimName"));
    let names: Vec<&str> = names.filter(|name| !name.is_empty()).collect();
    if names.is_empty() || node.is_empty() || !find("nodes", "", node).await?.flag("/spec/unschedulable") {
        return Ok(());
    }
    for name in names {
        let claim = find("persistentvolumeclaims", pod.namespace(), name).await?;
        let volume = claim.text("/spec/volumeName");
        if !volume.is_empty() && find("persistentvolumes", "", volume).await?.annotation(LAST_COPY) == Some(node) {
            let why = format!(
                "Cannot evict pod while node {node} has the only current copy of the claim {name}. \
                 `rudder volume list` shows how far the other one is."
            );
            return Err(Status::new(429, "TooManyRequests", &why));
        }
    }
    Ok(())
}

fn matches(budget: &Object, pod: &Object) -> bool {
    LabelSelector::from_object(&budget["spec"]["selector"]).is_ok_and(|selector| selector.matches(pod))
}

/// Whether the pod is unready and the unhealthy pod eviction policy lets it go without using the budget.
fn is_exempt_unhealthy(budget: &Object, pod: &Object) -> bool {
    let number = |pointer: &str| budget.int(pointer).unwrap_or(0);
    let healthy = number("/status/currentHealthy");
    let desired = number("/status/desiredHealthy");
    !pod.is_condition_true("Ready")
        && (budget.text("/spec/unhealthyPodEvictionPolicy") == "AlwaysAllow" || healthy >= desired && desired > 0)
}

/// Decrements the budget's allowed disruptions, retrying on conflicts.
async fn consume_disruption(
    view: &LoopbackClient,
    call: &WriteContext<'_>,
    budget: &Object,
    pod: &Object,
) -> Result<(), Status> {
    let mut budget = budget.clone();
    for _ in 0..ATTEMPTS_MAX {
        check_and_decrement(&mut budget, pod.name())?;
        if call.options.dry_run {
            return Ok(());
        }
        match view.update("policy", "poddisruptionbudgets", "status", budget.clone()).await {
            Err(status) if status.is_conflict() => {
                let newest = view.get("policy", "poddisruptionbudgets", call.namespace, budget.name()).await?;
                budget = Object::clone(&newest);
            }
            done => return done.map(drop),
        }
    }
    Err(Status::timeout(&format!("couldn't update PodDisruptionBudget {:?} due to conflicts", budget.name()), 10))
}

fn too_many_requests(retry_seconds: u32, why: &str) -> Status {
    let status = Status::new(429, "TooManyRequests", VIOLATED).cause("DisruptionBudget", "", why);
    if retry_seconds > 0 { status.retry_after(retry_seconds) } else { status }
}

fn check_and_decrement(budget: &mut Object, pod: &str) -> Result<(), Status> {
    let name = budget.name().to_owned();
    let number = |pointer: &str| budget.int(pointer).unwrap_or(0);
    if number("/status/observedGeneration") < number("/metadata/generation") {
        return Err(too_many_requests(
            10,
            &format!("The disruption budget {name} is still being processed by the server."),
        ));
    }
    let forbidden = |why: &str, cause: &str| {
        let cause = format!("The disruption budget {name} does not allow evicting pods currently: {cause}");
        Status::forbidden("policy", "poddisruptionbudget", &name, why).cause("DisruptionBudget", "", &cause)
    };
    let allowed = number("/status/disruptionsAllowed");
    if allowed < 0 {
        let why = "pdb disruptions allowed is negative";
        return Err(forbidden(why, why));
    }
    if budget.map("/status/disruptedPods").is_some_and(|pods| pods.len() > DISRUPTED_PODS_MAX) {
        return Err(forbidden(
            "DisruptedPods map too big - too many evictions not confirmed by PDB controller",
            "too many pending evictions not confirmed by PDB controller",
        ));
    }
    if allowed == 0 {
        let healthy = number("/status/currentHealthy");
        let desired = number("/status/desiredHealthy");
        let blocked = budget.condition("DisruptionAllowed").filter(|condition| condition["status"] == "False");
        let blocked = blocked.map(|condition| (condition.text("/reason"), condition.text("/message")));
        let why = match blocked.filter(|(_, message)| !message.is_empty()) {
            Some(("SyncFailed", message)) => format!(
                "The disruption budget {name} does not allow evicting pods currently because it failed sync: {message}"
            ),
            _ if healthy <= desired => {
                format!("The disruption budget {name} needs {desired} healthy pods and has {healthy} currently")
            }
            Some((reason, message)) => {
                format!("The disruption budget {name} does not allow evicting pods currently ({reason}): {message}")
            }
            None => format!("The disruption budget {name} does not allow evicting pods currently"),
        };
        return Err(too_many_requests(0, &why));
    }
    paths::put(budget, "status.disruptionsAllowed", (allowed - 1).into());
    if allowed == 1 {
        let generation = budget.int("/metadata/generation").unwrap_or(0);
        set_condition(
            budget,
            json!({"type": "DisruptionAllowed", "status": "False", "reason": "InsufficientPods", "message": "",
                   "observedGeneration": generation}),
        );
    }
    if !budget["status"]["disruptedPods"].is_object() {
        budget["status"]["disruptedPods"] = json!({});
    }
    budget["status"]["disruptedPods"][pod] = time::format(time::now()).into();
    Ok(())
}

/// Sets the pod's `DisruptionTarget` condition and deletes it.
async fn mark_and_delete(call: &WriteContext<'_>, mut options: DeleteOptions) -> Result<(), Status> {
    // Admission has already run on the Eviction.
    let call = WriteContext { guard: None, subresource: "status", ..*call };
    if !call.options.dry_run {
        let mark = |pod: &Object| {
            let conflict = |why: String| Err(Status::conflict("", "Pod", pod.name(), &why));
            if let Some(uid) = options.uid.as_deref().filter(|uid| *uid != pod.uid()) {
                return conflict(format!(
                    "the UID in the precondition ({uid}) does not match the UID in record ({}). The object might have been \
                     deleted and then recreated",
                    pod.uid()
                ));
            }
            let found = pod.resource_version();
            if let Some(version) = options.resource_version.as_deref().filter(|version| *version != found) {
                return conflict(format!(
                    "the ResourceVersion in the precondition ({version}) does not match the ResourceVersion in record \
                     ({found}). The object might have been modified"
                ));
            }
            let mut pod = pod.clone();
            let reason = "EvictionByEvictionAPI";
            let message = "Eviction API: evicting";
            set_condition(
                &mut pod,
                json!({"type": "DisruptionTarget", "status": "True", "reason": reason, "message": message, "lastProbeTime": null}),
            );
            Ok(pod)
        };
        let written = registry::update(&call, &Change::Edit(&mark), false).await?;
        if options.resource_version.is_some() {
            options.resource_version = Some(written.item.revision.to_string());
        }
    }
    registry::delete(&WriteContext { subresource: "", ..call }, &options).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exhausted_budget_rejects_evictions() {
        let mut budget = json!({
            "metadata": {"name": "b", "generation": 1},
            "status": {"observedGeneration": 1, "disruptionsAllowed": 1, "currentHealthy": 2, "desiredHealthy": 2},
        });
        check_and_decrement(&mut budget, "a").unwrap();
        assert_eq!(budget["status"]["disruptionsAllowed"], 0);
        let status = check_and_decrement(&mut budget, "a").unwrap_err();
        assert_eq!((status.code, status.message.as_str()), (429, VIOLATED));
        assert_eq!(
            status.details["causes"][0]["message"],
            "The disruption budget b needs 2 healthy pods and has 2 currently"
        );
    }

    #[test]
    fn an_invalid_budget_status_is_named_as_the_cause() {
        let pods: Value = (0..=DISRUPTED_PODS_MAX).map(|number| (number.to_string(), "")).collect();
        for status in [json!({"disruptionsAllowed": -1}), json!({"disruptionsAllowed": 1, "disruptedPods": pods})] {
            let error = check_and_decrement(&mut json!({"status": status}), "a").unwrap_err();
            assert_eq!(error.code, 403);
            assert_eq!(error.details["causes"][0]["reason"], "DisruptionBudget");
        }
    }
}
