//! Approves kubelet client certificates if a SubjectAccessReview allows the requester to have one
//! (`certificates/approver/sarapprove.go`).

use api_client::{Delta, Key};
use api_types::{
    ApiObject, Str,
    authorization::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec},
    certificates::{CertificateSigningRequest, RequestConditionType},
    core::Node,
};
use time::OffsetDateTime;

use super::{
    CertificateOptions,
    request::{NODE_CLIENT, is_pending, node_name, validate, with_condition},
};
use crate::runner::{Controller, Event, Plan, Planned, Read, Stop, View, Watch, Write};

pub struct Approver(pub CertificateOptions);

/// Why only the node itself gets a certificate in its name.
#[derive(Debug, thiserror::Error)]
enum ProtectedNode {
    #[error("the node name {0:?} is reserved for the control plane: choose another")]
    Reserved(String),
    #[error("a Node named {0:?} exists: choose another name, or approve this request if the machine takes its place")]
    Exists(String),
}

#[derive(Debug, thiserror::Error)]
#[error("the requester lacks the permission for automatic approval")]
struct NotPermitted;

/// The last warning that was recorded for a request.
#[derive(PartialEq)]
struct LastWarning(String);

impl Approver {
    fn protection(&self, node: &str, view: &View) -> Option<ProtectedNode> {
        if self.0.reserved_node_names.iter().any(|reserved| reserved == node) {
            return Some(ProtectedNode::Reserved(node.to_owned()));
        }
        let exists = self.0.protect_existing_nodes && view.get::<Node>("", node).is_some();
        exists.then(|| ProtectedNode::Exists(node.to_owned()))
    }
}

impl Controller for Approver {
    fn watches(&self) -> Vec<Watch> {
        let mut watches = vec![Watch::each::<CertificateSigningRequest>()];
        if self.0.protect_existing_nodes {
            watches.push(Watch::new(|delta: &Delta<Node>, view: &View| match delta.new {
                None => pending_keys(view, NODE_CLIENT),
                Some(_) => Vec::new(),
            }));
        }
        watches
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let csr = view.by_key::<CertificateSigningRequest>(key);
        let Some(csr) = csr.filter(|csr| is_pending(csr, NODE_CLIENT)) else { return Ok(Plan::none()) };
        let request = match validate(&csr) {
            Ok(request) => request,
            Err(cause) => return Ok(withhold(&csr, &cause, view)),
        };
        let is_own = request.subject.common_name == csr.spec.username;
        if !is_own && let Some(cause) = node_name(&request).and_then(|node| self.protection(node, view)) {
            return Ok(withhold(&csr, &cause, view));
        }
        let own = is_own
            .then_some(("selfnodeclient", "Auto approving self kubelet client certificate after SubjectAccessReview."));
        let any = ("nodeclient", "Auto approving kubelet client certificate after SubjectAccessReview.");
        for (subresource, message) in own.into_iter().chain([any]) {
            if view.read(access_review(&csr, subresource))??.status.allowed {
                return Ok(approve(&csr, message, now));
            }
        }
        // No event announces that the permission was granted, or has reached the authorizer's cache.
        Err(Stop::retry(NotPermitted))
    }
}

/// Asks whether the requester may create this subresource of certificate signing requests.
pub fn access_review(csr: &CertificateSigningRequest, subresource: &str) -> Read<SubjectAccessReview> {
    let attributes = ResourceAttributes {
        group: "certificates.k8s.io".into(),
        version: "*".into(),
        resource: "certificatesigningrequests".into(),
        subresource: subresource.into(),
        verb: "create".into(),
        ..ResourceAttributes::default()
    };
    let spec = SubjectAccessReviewSpec {
        user: csr.spec.username.clone(),
        uid: csr.spec.uid.clone(),
        groups: csr.spec.groups.clone(),
        extra: csr.spec.extra.clone(),
        resource_attributes: Some(attributes.into()),
        ..SubjectAccessReviewSpec::default()
    };
    Read::review(&SubjectAccessReview { spec, ..SubjectAccessReview::default() })
}

pub fn approve(csr: &CertificateSigningRequest, message: &str, now: OffsetDateTime) -> Plan {
    let approved = with_condition(csr, RequestConditionType::Approved, "AutoApproved", message, now);
    Write::update_subresource("approval", approved).into()
}

/// Leaves the request to an administrator, and reports each new cause once.
pub fn withhold(csr: &CertificateSigningRequest, cause: &dyn std::error::Error, view: &View) -> Plan {
    let mut plan = Plan::none();
    let warning = LastWarning(format!("Not approved automatically: {cause}"));
    if view.state() != Some(&warning) {
        tracing::warn!(request = csr.name(), %cause, "a certificate request is not approved automatically");
        plan.events.push(Event::warning(csr, "ApprovalWithheld", &warning.0));
    }
    plan.set_state(warning);
    plan
}

/// The keys of the requests for this signer that wait for approval.
pub fn pending_keys(view: &View, signer: &str) -> Vec<Key> {
    view.by_index(pending_by_signer, signer).iter().map(|csr| Key::from_object(&**csr)).collect()
}

#[inline(never)]
fn pending_by_signer(csr: &CertificateSigningRequest) -> Vec<Str> {
    let signer = &csr.spec.signer_name;
    if is_pending(csr, signer) { vec![signer.clone()] } else { Vec::new() }
}
