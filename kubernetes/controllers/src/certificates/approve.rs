//! Approves the client certificates of nodes, after asking whether who asks may have one
//! (`certificates/approver/sarapprove.go`).

use std::sync::Arc;

use api_client::{
    Key,
    resource::{CERTIFICATE_SIGNING_REQUESTS, NODES, SUBJECT_ACCESS_REVIEWS},
};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::{
    CertificateOptions,
    request::{NODE_CLIENT, checked, is_pending, node_name},
};
use crate::{Action, Controller, Event, Plan, Planned, Question, Stop, View, Watch, Write};

pub struct Approver(pub CertificateOptions);

impl Approver {
    /// Why only this node itself may have a certificate in its name.
    fn protection(&self, node: &str, view: &dyn View) -> Option<String> {
        if self.0.reserved_node_names.iter().any(|reserved| reserved == node) {
            return Some(format!("the node name {node:?} is reserved for the control plane: choose another"));
        }
        let exists = self.0.protect_existing_nodes && view.get(&NODES, "", node).is_some();
        exists.then(|| format!("a Node named {node:?} exists: choose another name, or delete that Node first"))
    }
}

impl Controller for Approver {
    fn watches(&self) -> Vec<Watch> {
        let mut watches = vec![Watch::each(&CERTIFICATE_SIGNING_REQUESTS)];
        if self.0.protect_existing_nodes {
            watches.push(Watch::new(&NODES, |change, view| match change.new {
                None => pending(view, NODE_CLIENT),
                Some(_) => Vec::new(),
            }));
        }
        watches
    }

    fn plan(&self, key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned {
        let object = view.get(&CERTIFICATE_SIGNING_REQUESTS, "", &key.name);
        let Some(object) = object.filter(|object| is_pending(object, NODE_CLIENT)) else { return Ok(Plan::none()) };
        let request = match checked(&object) {
            Ok(request) => request,
            Err(cause) => return Ok(withhold(&object, &cause, view)),
        };
        let is_own = request.subject.common_name == object.text("/spec/username");
        if !is_own && let Some(cause) = node_name(&request).and_then(|node| self.protection(node, view)) {
            return Ok(withhold(&object, &cause, view));
        }
        let own = is_own
            .then_some(("selfnodeclient", "Auto approving self kubelet client certificate after SubjectAccessReview."));
        let any = ("nodeclient", "Auto approving kubelet client certificate after SubjectAccessReview.");
        for (subresource, message) in own.into_iter().chain([any]) {
            let review = json!({
                "apiVersion": "authorization.k8s.io/v1",
                "kind": "SubjectAccessReview",
                "spec": {
                    "user": object["spec"]["username"],
                    "uid": object["spec"]["uid"],
                    "groups": object["spec"]["groups"],
                    "extra": object["spec"]["extra"],
                    "resourceAttributes": {
                        "group": "certificates.k8s.io",
                        "resource": "certificatesigningrequests",
                        "verb": "create",
                        "subresource": subresource,
                        "version": "*",
                    },
                },
            });
            match &*view.ask(Question::Post(SUBJECT_ACCESS_REVIEWS.path("", ""), review))? {
                Ok(answer) if answer.flag("/status/allowed") => {
                    return Ok(approve(&object, message, now));
                }
                Ok(_) => {}
                Err(error) => return Err(Stop::Retry(error.to_string())),
            }
        }
        Ok(Plan::none())
    }
}

/// The request with the word that it may be signed.
pub fn approve(request: &Object, message: &str, now: OffsetDateTime) -> Plan {
    let mut next = request.clone();
    let time = schema::time::format(now);
    let mut conditions = request.items("/status/conditions").to_vec();
    conditions.push(json!({
        "type": "Approved",
        "status": "True",
        "reason": "AutoApproved",
        "message": message,
        "lastUpdateTime": time,
        "lastTransitionTime": time,
    }));
    next["status"]["conditions"] = Value::from(conditions);
    Write::new(&CERTIFICATE_SIGNING_REQUESTS, Action::UpdateSubresource("approval", next)).into()
}

/// Leaves the request to an administrator, and reports each new cause once.
pub fn withhold(request: &Arc<Object>, cause: &str, view: &dyn View) -> Plan {
    let mut plan = Plan { memory: cause.into(), ..Plan::none() };
    if *view.memory() != plan.memory {
        tracing::warn!(request = request.name(), cause, "a certificate request is not approved automatically");
        plan.events.push(Event::warning(request, "ApprovalWithheld", format!("Not approved automatically: {cause}")));
    }
    plan
}

/// The keys of the requests for this signer that wait for approval.
pub fn pending(view: &dyn View, signer: &str) -> Vec<Key> {
    let requests = view.list(&CERTIFICATE_SIGNING_REQUESTS, "");
    requests.iter().filter(|request| is_pending(request, signer)).map(|request| Key::of(request)).collect()
}
