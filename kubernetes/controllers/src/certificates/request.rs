//! What a request asks for, and what each stock signer accepts (`pkg/apis/certificates/helpers.go`).

use base64::{Engine, prelude::BASE64_STANDARD};
use pki::Request;
use schema::{Object, ObjectExt};

pub const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
pub const NODE_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
pub const NODE_SERVING: &str = "kubernetes.io/kubelet-serving";
pub const LEGACY: &str = "kubernetes.io/legacy-unknown";
pub const NODES_GROUP: &str = "system:nodes";

/// The object's `spec.request`, if the signer that it names accepts it. The error is the message for the requester.
pub fn checked(object: &Object) -> Result<Request, String> {
    let pem = BASE64_STANDARD.decode(object.text("/spec/request")).map_err(|error| error.to_string())?;
    let request = Request::from_pem(&pem).map_err(|error| error.to_string())?;
    request.verified_key().map_err(|error| error.to_string())?;
    let usages = usages(object);
    let objection = match object.text("/spec/signerName") {
        NODE_CLIENT => node_objection(&request, false, &usages),
        NODE_SERVING => node_objection(&request, true, &usages),
        CLIENT => client_objection(&usages),
        _ => None,
    };
    objection.map_or(Ok(request), Err)
}

/// The node whose name the request's subject has.
pub fn node_name(request: &Request) -> Option<&str> {
    request.subject.common_name.strip_prefix("system:node:")
}

/// Whether the request is for this signer and still waits for approval.
pub fn is_pending(object: &Object, signer: &str) -> bool {
    let is_decided = object.is_condition_true("Approved") || object.is_condition_true("Denied");
    !is_decided && object.text("/status/certificate").is_empty() && object["spec"]["signerName"] == signer
}

pub fn usages(object: &Object) -> Vec<&str> {
    object.items("/spec/usages").iter().filter_map(|usage| usage.as_str()).collect()
}

fn client_objection(usages: &[&str]) -> Option<String> {
    let known = ["client auth", "digital signature", "key encipherment"];
    if let Some(usage) = usages.iter().find(|usage| !known.contains(usage)) {
        return Some(format!("invalid usage for client certificate: {usage}"));
    }
    let lacks = !usages.contains(&"client auth");
    lacks.then(|| "missing required usage for client certificate: client auth".into())
}

fn node_objection(request: &Request, is_serving: bool, usages: &[&str]) -> Option<String> {
    let auth = if is_serving { "server auth" } else { "client auth" };
    let mut wanted = vec!["digital signature", "key encipherment", auth];
    wanted.sort_unstable();
    let mut own = usages.to_vec();
    own.sort_unstable();
    own.dedup();
    let without_rsa: Vec<&str> = wanted.iter().copied().filter(|usage| *usage != "key encipherment").collect();
    let names = &request.alt_names;
    let text = match () {
        () if request.subject.organizations() != [NODES_GROUP] => "subject organization is not system:nodes",
        () if is_serving && names.dns_names.is_empty() && names.addresses.is_empty() => {
            "DNS or IP subjectAltName is required"
        }
        () if !is_serving && !names.dns_names.is_empty() => "DNS subjectAltNames are not allowed",
        () if !names.emails.is_empty() => "Email subjectAltNames are not allowed",
        () if !is_serving && !names.addresses.is_empty() => "IP subjectAltNames are not allowed",
        () if !names.uris.is_empty() => "URI subjectAltNames are not allowed",
        () if own != wanted && own != without_rsa => {
            return Some(format!("usages did not match [{}]", wanted.join(" ")));
        }
        () if node_name(request).is_none() => "subject common name does not begin with system:node:",
        () => return None,
    };
    Some(text.into())
}
