//! The virtual resource `componentstatuses` (`kubectl get cs`).
//!
//! Upstream probes the scheduler and the controller manager on localhost. Here they are healthy while they renew their
//! leader election Leases, wherever they run. A component that has no Lease is omitted.

use http::Response;
use schema::{Object, ObjectExt, time};
use serde_json::json;

use super::{body::Body, document::document, negotiate::Form, resources::Request};
use crate::{
    api::{Status, Verb},
    loopback::View,
    registry::{loopback::LoopbackClient, selection::SelectionPredicate},
};

pub async fn serve(request: &Request<'_>) -> Result<Response<Body>, Status> {
    let registry = &request.server.registry;
    let info = &request.context.target.info;
    let mut all = Vec::new();
    for name in ["scheduler", "controller-manager"] {
        let loopback = LoopbackClient(registry.clone());
        let lease = format!("kube-{name}");
        if let Ok(lease) = loopback.get("coordination.k8s.io", "leases", "kube-system", &lease).await {
            let age = time::parse(lease.text("/spec/renewTime")).map(|renewed| (time::now() - renewed).whole_seconds());
            let is_held = age.is_some() && age <= lease.int("/spec/leaseDurationSeconds");
            all.push(component(name, (!is_held).then(|| "its lease has run out".to_owned())));
        }
    }
    all.push(component("etcd-0", registry.storage.revision().await.err().map(|status| status.message)));
    all.retain(|one| info.name.is_empty() || one.name() == info.name);
    if info.verb == Verb::List {
        let query = &request.context.query;
        let labels = query.text("labelSelector");
        let selection = SelectionPredicate::read(labels, query.text("fieldSelector"), "", request.resource)?;
        all.retain(|one| selection.matches(one));
    }
    let encoder = request.encoder(false)?;
    let bytes = match (info.verb, encoder.accepted.form) {
        (Verb::Get, _) => {
            encoder.object(all.pop().ok_or_else(|| Status::not_found("", "componentstatus", &info.name))?)?
        }
        (_, Form::Table) => document(&encoder.accepted, &encoder.rows(&all, json!({}), true))?,
        _ => document(&encoder.accepted, &json!({"kind": "ComponentStatusList", "apiVersion": "v1", "items": all}))?,
    };
    request.answer(200, &encoder, bytes)
}

fn component(name: &str, failure: Option<String>) -> Object {
    let status = if failure.is_some() { "False" } else { "True" };
    json!({
        "kind": "ComponentStatus", "apiVersion": "v1", "metadata": {"name": name},
        "conditions": [{"type": "Healthy", "status": status, "message": failure.as_deref().unwrap_or("ok")}],
    })
}
