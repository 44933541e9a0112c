//! Assigns a pod to a node: `pods/NAME/binding` and the `bindings` resource.

use http::Response;
use schema::{
    Object, ObjectExt,
    validate::{formats::dns_subdomain, labels_and_annotations},
};
use serde_json::json;

use crate::{
    api::{Cause, Status, paths},
    http::{
        body::{self, Body},
        decode,
        document::document,
        resources::Request,
    },
    registry::{self, Change, WriteContext, metadata, strategies::pod::set_condition},
};

pub async fn serve(request: &Request<'_>, body: Body) -> Result<Response<Body>, Status> {
    let encoder = request.encoder(false)?;
    let options = request.options("CreateOptions", false)?;
    let bytes = body::read(body).await?;
    let mut binding = decode::named(request.context, &bytes, "core/v1.Binding").await?;
    metadata::place(&mut binding, request.namespace())?;
    let name = binding.name().to_owned();
    if !["", &name].contains(&request.context.target.info.name.as_str()) {
        return Err(Status::bad_request("name in URL does not match name in Binding object"));
    }
    let call = WriteContext { name: &name, ..request.call(&options) };
    let binding = call.admit_create(binding).await?;
    let node = binding.text("/target/name").to_owned();
    validate_target(&binding)?;
    let catalog = request.server.registry.catalog();
    let pods = catalog.find("", "v1", "pods").ok_or_else(|| Status::not_found("", "pods", &name))?;
    // Admission has run on the Binding and does not run on the pod update.
    let call = WriteContext { resource: pods, subresource: "binding", guard: None, ..call };
    let edit = |pod: &Object| {
        let conflict = |why: &str| Status::conflict("", "pods/binding", call.name, why);
        let mut pod = pod.clone();
        let given = binding.uid();
        if !given.is_empty() && given != pod.uid() {
            let why = format!("Precondition failed: UID in precondition: {given}, UID in object meta: {}", pod.uid());
            return Err(conflict(&why));
        }
        let given = binding.resource_version();
        let found = pod.resource_version();
        if !given.is_empty() && given != found {
            return Err(conflict(&format!(
                "Precondition failed: ResourceVersion in precondition: {given}, ResourceVersion in object meta: {found}"
            )));
        }
        if pod.is_deleted() {
            return Err(conflict(&format!("pod {} is being deleted, cannot be assigned to a host", pod.name())));
        }
        if !pod.text("/spec/nodeName").is_empty() {
            let why = format!("pod {} is already assigned to node {:?}", pod.name(), pod.text("/spec/nodeName"));
            return Err(conflict(&why));
        }
        if !pod.items("/spec/schedulingGates").is_empty() {
            return Err(conflict(&format!("pod {} has non-empty .spec.schedulingGates", pod.name())));
        }
        paths::put(&mut pod, "spec.nodeName", node.as_str().into());
        for kind in ["labels", "annotations"] {
            for (key, value) in binding["metadata"][kind].as_object().into_iter().flatten() {
                if !pod["metadata"][kind].is_object() {
                    pod["metadata"][kind] = json!({});
                }
                pod["metadata"][kind][key] = value.clone();
            }
        }
        // Invalid labels or annotations would make every later update of the pod fail.
        if !binding["metadata"]["labels"].is_null() || !binding["metadata"]["annotations"].is_null() {
            let causes: Vec<Cause> = labels_and_annotations(&pod).into_iter().map(Cause::from).collect();
            reject(&binding, &causes)?;
        }
        paths::remove(&mut pod, "status.nominatedNodeName");
        set_condition(&mut pod, json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null}));
        Ok(pod)
    };
    registry::update(&call, &Change::Edit(&edit), false).await?;
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    request.answer(201, &encoder, document(&encoder.accepted, &status)?)
}

fn validate_target(binding: &Object) -> Result<(), Status> {
    let mut causes = Vec::new();
    let kind = binding.text("/target/kind");
    if !["", "Node"].contains(&kind) {
        causes.push(Cause::unsupported("target.kind", kind, &["Node", "<empty>"]));
    }
    match binding.text("/target/name") {
        "" => causes.push(Cause::required("target.name", "")),
        name => causes.extend(dns_subdomain(name).iter().map(|why| Cause::invalid("target.name", name, why))),
    }
    reject(binding, &causes)
}

fn reject(binding: &Object, causes: &[Cause]) -> Result<(), Status> {
    if causes.is_empty() { Ok(()) } else { Err(Status::invalid("", "Binding", binding.name(), causes)) }
}
