//! The CertificateApproval, CertificateSigning, CertificateSubjectRestriction and ClusterTrustBundleAttest plugins.

use base64::{Engine, prelude::BASE64_STANDARD};
use schema::ObjectExt;

use super::plugins::{Plugin, Plugins};
use crate::{
    api::{Attributes, Status},
    authorization::{Action, Authorizer, rbac::changes_only_gc_fields},
};

const GROUP: &str = "certificates.k8s.io";
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

pub async fn validate(enabled: Plugins, authorizer: &Authorizer, attributes: &Attributes) -> Result<(), Status> {
    let signer = attributes.object.text("/spec/signerName");
    if enabled.has(Plugin::ClusterTrustBundleAttest)
        && attributes.is(GROUP, "clustertrustbundles")
        && !signer.is_empty()
        && !(attributes.is_update() && changes_only_gc_fields(&attributes.object, attributes.old()))
        && !is_authorized_for_signer(authorizer, attributes, "attest", signer).await
    {
        return Err(attributes.forbidden(&format!("user not permitted to attest for signerName {signer:?}")));
    }
    if attributes.group != GROUP || attributes.resource != "certificatesigningrequests" {
        return Ok(());
    }
    let old = attributes.old();
    let verb = match attributes.subresource.as_str() {
        "approval" if enabled.has(Plugin::CertificateApproval) && attributes.is_update() => "approve",
        "status" if enabled.has(Plugin::CertificateSigning) && attributes.is_update() => {
            let same = |field: &str| old["status"].get(field) == attributes.object["status"].get(field);
            if same("certificate") && same("conditions") {
                return Ok(());
            }
            "sign"
        }
        "" if enabled.has(Plugin::CertificateSubjectRestriction) && attributes.is_create() => {
            return check_subject(attributes);
        }
        _ => return Ok(()),
    };
    let signer = old.text("/spec/signerName");
    if is_authorized_for_signer(authorizer, attributes, verb, signer).await {
        return Ok(());
    }
    Err(attributes.forbidden(&format!("user not permitted to {verb} requests with signerName {signer:?}")))
}

/// Whether the user has permission for `verb` on the signer, or on its whole domain (`kubernetes.io/*`).
async fn is_authorized_for_signer(authorizer: &Authorizer, attributes: &Attributes, verb: &str, signer: &str) -> bool {
    let domain = format!("{}/*", signer.split('/').next().unwrap_or(""));
    for name in [signer, &domain] {
        let action = Action { verb, group: GROUP, version: "*", resource: "signers", name, ..Action::default() };
        if authorizer.authorize(&attributes.user, &action).await.allowed {
            return true;
        }
    }
    false
}

/// Why the `spec.request` of a CertificateSigningRequest cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error(transparent)]
    Encoding(#[from] base64::DecodeError),
    #[error(transparent)]
    Parse(#[from] pki::Error),
}

/// The subject of a CSR's `spec.request`, parsed the same way as the signer parses it.
pub fn subject(request: &str) -> Result<pki::Subject, RequestError> {
    let pem = BASE64_STANDARD.decode(request)?;
    Ok(pki::Request::from_pem(&pem)?.subject)
}

fn check_subject(attributes: &Attributes) -> Result<(), Status> {
    if attributes.object.text("/spec/signerName") != CLIENT_SIGNER {
        return Ok(());
    }
    let subject = subject(attributes.object.text("/spec/request"))
        .map_err(|error| attributes.forbidden(&format!("failed to parse CSR: {error}")))?;
    if subject.organizations().contains(&"system:masters") {
        let why = format!("use of {CLIENT_SIGNER} signer with system:masters group is not allowed");
        return Err(attributes.forbidden(&why));
    }
    Ok(())
}
