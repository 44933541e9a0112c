//! Parses a certificate signing request, and validates it for its signer (`pkg/apis/certificates/helpers.go`).

use api_types::{
    certificates::{CertificateSigningRequest, CertificateSigningRequestCondition, KeyUsage, RequestConditionType},
    meta::ConditionStatus,
};
use pki::Request;
use time::OffsetDateTime;

pub const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
pub const NODE_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
pub const NODE_SERVING: &str = "kubernetes.io/kubelet-serving";
pub const LEGACY: &str = "kubernetes.io/legacy-unknown";
pub const NODES_GROUP: &str = "system:nodes";

/// Why a signer rejects a request. The requester sees these messages.
#[derive(Debug, thiserror::Error)]
pub enum InvalidRequest {
    #[error(transparent)]
    Malformed(#[from] pki::Error),
    #[error("invalid usage for client certificate: {0}")]
    ClientUsage(KeyUsage),
    #[error("missing required usage for client certificate: client auth")]
    MissingClientAuth,
    #[error("subject organization is not system:nodes")]
    Organization,
    #[error("subject common name does not begin with system:node:")]
    CommonName,
    #[error("DNS or IP subjectAltName is required")]
    MissingAltName,
    #[error("{0} subjectAltNames are not allowed")]
    ForbiddenAltName(&'static str),
    #[error("usages did not match [client auth digital signature key encipherment]")]
    NodeClientUsages,
    #[error("usages did not match [digital signature key encipherment server auth]")]
    NodeServingUsages,
}

/// The parsed `spec.request`, if its signature is valid and the signer that the object names accepts it.
pub fn validate(csr: &CertificateSigningRequest) -> Result<Request, InvalidRequest> {
    let request = Request::from_pem(&csr.spec.request)?;
    request.verified_key()?;
    match csr.spec.signer_name.as_str() {
        NODE_CLIENT => validate_node(&request, &csr.spec.usages, false)?,
        NODE_SERVING => validate_node(&request, &csr.spec.usages, true)?,
        CLIENT => validate_client(&csr.spec.usages)?,
        _ => {}
    }
    Ok(request)
}

/// The node that the request's subject names.
pub fn node_name(request: &Request) -> Option<&str> {
    request.subject.common_name.strip_prefix("system:node:")
}

/// Whether the request is for this signer and still waits for approval.
pub fn is_pending(csr: &CertificateSigningRequest, signer: &str) -> bool {
    let conditions = &csr.status.conditions;
    let is_decided =
        conditions.is_true(RequestConditionType::Approved) || conditions.is_true(RequestConditionType::Denied);
    !is_decided && csr.status.certificate.is_empty() && csr.spec.signer_name == signer
}

/// A copy of the request with a further condition, whose status is `True`.
pub fn with_condition(
    csr: &CertificateSigningRequest,
    type_: RequestConditionType,
    reason: &str,
    message: &str,
    now: OffsetDateTime,
) -> CertificateSigningRequest {
    let mut next = csr.clone();
    next.status.conditions.push(CertificateSigningRequestCondition {
        type_,
        status: ConditionStatus::True,
        reason: reason.into(),
        message: message.into(),
        last_update_time: Some(now.into()),
        last_transition_time: Some(now.into()),
        ..CertificateSigningRequestCondition::default()
    });
    next
}

fn validate_client(usages: &[KeyUsage]) -> Result<(), InvalidRequest> {
    let allowed = [KeyUsage::ClientAuth, KeyUsage::DigitalSignature, KeyUsage::KeyEncipherment];
    if let Some(usage) = usages.iter().find(|usage| !allowed.contains(usage)) {
        return Err(InvalidRequest::ClientUsage(usage.clone()));
    }
    if usages.contains(&KeyUsage::ClientAuth) { Ok(()) } else { Err(InvalidRequest::MissingClientAuth) }
}

fn validate_node(request: &Request, usages: &[KeyUsage], is_serving: bool) -> Result<(), InvalidRequest> {
    let required = [KeyUsage::DigitalSignature, if is_serving { KeyUsage::ServerAuth } else { KeyUsage::ClientAuth }];
    // Key encipherment is optional, because only RSA keys have it.
    let has_node_usages = required.iter().all(|usage| usages.contains(usage))
        && usages.iter().all(|usage| required.contains(usage) || *usage == KeyUsage::KeyEncipherment);
    let names = &request.alt_names;
    Err(match () {
        () if request.subject.organizations() != [NODES_GROUP] => InvalidRequest::Organization,
        () if is_serving && names.dns_names.is_empty() && names.addresses.is_empty() => InvalidRequest::MissingAltName,
        () if !is_serving && !names.dns_names.is_empty() => InvalidRequest::ForbiddenAltName("DNS"),
        () if !names.emails.is_empty() => InvalidRequest::ForbiddenAltName("Email"),
        () if !is_serving && !names.addresses.is_empty() => InvalidRequest::ForbiddenAltName("IP"),
        () if !names.uris.is_empty() => InvalidRequest::ForbiddenAltName("URI"),
        () if !has_node_usages && is_serving => InvalidRequest::NodeServingUsages,
        () if !has_node_usages => InvalidRequest::NodeClientUsages,
        () if node_name(request).is_none() => InvalidRequest::CommonName,
        () => return Ok(()),
    })
}
