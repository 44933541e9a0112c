//! The validation step of the strategies, for built-in and custom resources.

use std::borrow::Cow;

use schema::{
    Object, ObjectExt, ResourceInfo,
    structural::Rules,
    validate::{Change, blocks_expressions, finalizer_warnings, schema_field_path},
};

use super::{
    admission_objects, autoscaler, certificate_signing_request, cluster_trust_bundle,
    custom_resource_definition::has_valid_ca_bundle, device_selectors, pod_certificate_request, policy_params,
    resource_claim, tls_secret, volume,
};
use crate::{
    admission::template,
    api::{Cause, Status},
    bootstrap::flow_control,
    budget,
    catalog::custom::Custom,
    registry::{WriteContext, sent},
};

/// These groups are validated in one version, whatever the version of the request.
const VALIDATION_VERSIONS: [(&str, &str); 3] =
    [("autoscaling", "v2"), ("certificates.k8s.io", "v1beta1"), ("resource.k8s.io", "v1")];

/// Quoting values as they were sent takes two more copies of the object, which is not worth it for a larger body.
const AS_SENT_BYTES_MAX: usize = 64 << 10;

/// Validates an object before it is stored. `old` is `None` for a create.
pub async fn validate(call: &WriteContext<'_>, new: &Object, old: Option<&Object>) -> Result<(), Status> {
    if uses_cel(call) {
        budget::offload().await;
    }
    // As upstream, a claim's missing permissions are reported with its other errors, and a policy's only without them.
    let denied = match (call.resource.group.as_ref(), call.resource.plural.as_ref()) {
        ("certificates.k8s.io", "podcertificaterequests") => {
            Vec::from_iter(Box::pin(pod_certificate_request::authorization_error(call, new, old)).await)
        }
        ("resource.k8s.io", "resourceclaims" | "resourceclaimtemplates") => {
            Box::pin(resource_claim::authorization_errors(call, new, old)).await?
        }
        _ => Vec::new(),
    };
    check(call, new, old, denied)?;
    if call.resource.group == "admissionregistration.k8s.io" {
        return reject(call, Vec::from_iter(Box::pin(policy_params::authorization_error(call, new, old)).await));
    }
    Ok(())
}

/// Whether validation compiles or evaluates CEL, whose cost does not follow from the object's size.
fn uses_cel(call: &WriteContext<'_>) -> bool {
    let resource = call.resource;
    match (&resource.custom, resource.group.as_ref()) {
        (Some(custom), _) => custom.rules.is_some(),
        (None, "admissionregistration.k8s.io" | "apiextensions.k8s.io") => call.subresource.is_empty(),
        (None, "resource.k8s.io") => call.subresource.is_empty() && resource.plural != "resourceslices",
        _ => false,
    }
}

/// The validation that does not depend on the user. Its errors follow those in `denied`.
fn check(call: &WriteContext<'_>, new: &Object, old: Option<&Object>, denied: Vec<Cause>) -> Result<(), Status> {
    let Some(subresource) = validated_subresource(call) else { return Ok(()) };
    let resource = call.resource;
    if let Some(custom) = &resource.custom {
        return judge(call, custom, subresource, new, old);
    }
    let Some(info) = resource.built_in else { return Ok(()) };
    let (info, [new, old]) = in_validation_version(info, [Some(new), old]);
    let Some(new) = new else { return Ok(()) };
    let change = Change { resource: info, subresource, new: &new, old: old.as_deref() };
    let mut faults = as_sent(call, &change, change.validate());
    if faults.is_empty() && resource.is("apiextensions.k8s.io", "customresourcedefinitions") && subresource.is_empty() {
        faults = rule_compile_errors(change.new, change.old);
    }
    match (info.group, subresource) {
        ("apiextensions.k8s.io", "") => {
            faults.extend(change.old.and_then(|old| invalidated_ca_bundle(change.new, old)))
        }
        ("admissionregistration.k8s.io", "") => {
            faults.extend(cel_rules::unreadable(change.new, change.old));
            faults.extend(admission_objects::reserved_name(call, change.new, change.old));
        }
        ("certificates.k8s.io", _) => faults.extend(certificate_errors(&change, &faults)),
        ("autoscaling", "") if !call.registry.config.has_feature("HPAScaleToZero") => {
            autoscaler::require_one_replica(change.new, change.old, &mut faults)
        }
        ("flowcontrol.apiserver.k8s.io", "") => faults.extend(flow_control::changed_mandatory(change.new)),
        ("resource.k8s.io", "") => faults.extend(device_selectors::compile_errors(info, change.new, change.old)),
        ("", "") if info.plural == "persistentvolumes" => volume::allow_transfer(change.new, change.old, &mut faults),
        _ => {}
    }
    if !call.registry.config.allow_privileged && subresource != "status" {
        faults.splice(0..0, privileged(info, change.new));
    }
    reject(call, denied.into_iter().chain(faults.into_iter().map(Cause::from)).collect())?;
    change.warnings().into_iter().for_each(|warning| call.notes.warn(warning));
    if (info.group, subresource) == ("admissionregistration.k8s.io", "") {
        admission_objects::warn(call, change.new);
    }
    if resource.is("", "secrets") {
        tls_secret::warning(change.new).into_iter().for_each(|warning| call.notes.warn(warning));
    }
    Ok(())
}

/// Returns the errors in keys and certificates, given those that the rest of the validation has found.
fn certificate_errors(change: &Change<'_>, faults: &[schema::Cause]) -> Vec<schema::Cause> {
    let Change { new, old, .. } = *change;
    match (change.resource.plural, old) {
        ("clustertrustbundles", _) if faults.iter().all(|fault| fault.field != "spec.trustBundle") => {
            cluster_trust_bundle::anchor_errors(new, old)
        }
        ("podcertificaterequests", None) => Vec::from_iter(pod_certificate_request::key_error(new)),
        _ if !faults.is_empty() => Vec::new(),
        ("podcertificaterequests", Some(old)) => pod_certificate_request::certificate_errors(new, old),
        _ => Vec::from_iter(certificate_signing_request::validate_pem(new, old)),
    }
}

/// Returns errors for privileged and HostProcess containers.
fn privileged(info: &ResourceInfo, object: &Object) -> Vec<schema::Cause> {
    let path = if (info.group, info.plural) == ("", "pods") { Some("") } else { template(info.group, info.plural) };
    let Some(path) = path else { return Vec::new() };
    let mut faults = Vec::new();
    let spec = format!("{path}/spec");
    let is_on_host = |part: &Object| part.flag("/securityContext/windowsOptions/hostProcess");
    let mut has_host_process = object.pointer(&spec).is_some_and(is_on_host);
    for list in ["containers", "initContainers", "ephemeralContainers"] {
        let list = format!("{spec}/{list}");
        has_host_process |= object.items(&list).iter().any(is_on_host);
        let containers = object.items(&list).iter().enumerate();
        faults.extend(containers.filter(|(_, one)| one.flag("/securityContext/privileged")).map(|(at, _)| {
            schema::Cause {
                reason: "FieldValueForbidden",
                field: format!("{}[{at}].securityContext.privileged", list[1..].replace('/', ".")),
                message: "Forbidden: disallowed by cluster policy".to_owned(),
            }
        }));
    }
    faults.extend(has_host_process.then(|| schema::Cause {
        reason: "FieldValueForbidden",
        field: spec[1..].replace('/', "."),
        message: "Forbidden: hostProcess containers are disallowed by cluster policy".to_owned(),
    }));
    faults
}

/// Rewrites the errors so that they quote empty lists and maps as the client sent them, instead of as null.
fn as_sent(call: &WriteContext<'_>, change: &Change<'_>, faults: Vec<schema::Cause>) -> Vec<schema::Cause> {
    let body = call.notes.body.lock().clone();
    if faults.is_empty() || body.len() > AS_SENT_BYTES_MAX {
        return faults;
    }
    let Some(body) = schema::codec::parse_json(&body) else { return faults };
    let mut new = change.new.clone();
    sent::restore(&body, &mut new, &change.resource.schema, |_| true);
    let shown = Change { new: &new, ..*change }.validate();
    let is_same = |(a, b): (&schema::Cause, &schema::Cause)| a.field == b.field && a.reason == b.reason;
    if shown.len() == faults.len() && shown.iter().zip(&faults).all(is_same) { shown } else { faults }
}

fn reject(call: &WriteContext<'_>, faults: Vec<impl Into<Cause>>) -> Result<(), Status> {
    reject_as(call, &call.resource.kind, faults)
}

fn reject_as(call: &WriteContext<'_>, kind: &str, faults: Vec<impl Into<Cause>>) -> Result<(), Status> {
    if faults.is_empty() {
        return Ok(());
    }
    let faults: Vec<Cause> = faults.into_iter().map(Into::into).collect();
    Err(Status::invalid(&call.resource.group, kind, call.name, &faults))
}

/// Validates a custom resource against its CRD: first the schema, then the CEL rules.
fn judge(
    call: &WriteContext<'_>,
    custom: &Custom,
    subresource: &str,
    new: &Object,
    old: Option<&Object>,
) -> Result<(), Status> {
    let mut faults = custom.checks.validate(new, old, subresource);
    if let Some(rules) = &**custom.rules {
        match blocks_expressions(&faults) {
            Some(cause) => faults.push(cause),
            None => {
                let result = rules.validate(custom.checks.rules(), new, old);
                faults.extend(result.faults);
                // Ratcheted rules warn even if the write is rejected.
                result.warnings.into_iter().for_each(|warning| call.notes.warn(warning));
            }
        }
    }
    reject_as(call, new.text("/kind"), faults)?;
    finalizer_warnings(new, old).into_iter().for_each(|warning| call.notes.warn(warning));
    Ok(())
}

/// Rejects an update that replaces the valid conversion `caBundle` of an established CRD with an invalid one.
fn invalidated_ca_bundle(new: &Object, old: &Object) -> Option<schema::Cause> {
    let is_used = old.is_condition_true("Established") && new.text("/spec/conversion/strategy") == "Webhook";
    let is_lost = is_used && has_valid_ca_bundle(old) && !has_valid_ca_bundle(new);
    let bundle = new.text("/spec/conversion/webhook/clientConfig/caBundle");
    is_lost.then(|| schema::Cause {
        reason: "FieldValueInvalid",
        field: "spec.conversion.webhookClientConfig.caBundle".to_owned(),
        message: format!(
            "Invalid value: {bundle:?}: unable to load root certificates: unable to parse bytes as PEM block"
        ),
    })
}

/// Returns the errors of a CRD's CEL rules that do not compile. Unchanged schemas are exempt.
fn rule_compile_errors(new: &Object, old: Option<&Object>) -> Vec<schema::Cause> {
    let mut faults = Vec::new();
    for (at, version) in new.items("/spec/versions").iter().enumerate() {
        let before = old.and_then(|old| old.items("/spec/versions").iter().find(|row| row["name"] == version["name"]));
        if before.is_some_and(|before| before["schema"] == version["schema"]) {
            continue;
        }
        let Some(path) = schema_field_path(new, at) else { continue };
        faults.extend(cel_rules::validate_rules(&Rules::new(&version["schema"]["openAPIV3Schema"]), &path));
    }
    faults
}

/// The subresource whose validation applies. `None` for a binding or an eviction, which was validated as its own kind
/// before it became an update.
fn validated_subresource<'a>(call: &WriteContext<'a>) -> Option<&'a str> {
    let is_own = |part: &crate::catalog::Subresource| part.kind == call.resource.kind;
    match call.subresource {
        "" | "scale" => Some(""),
        name => call.resource.subresource(name).is_some_and(is_own).then_some(name),
    }
}

type Converted<'a> = Option<Cow<'a, Object>>;

fn in_validation_version<'a>(
    info: &'static ResourceInfo,
    objects: [Option<&'a Object>; 2],
) -> (&'static ResourceInfo, [Converted<'a>; 2]) {
    let version = VALIDATION_VERSIONS.iter().find(|(group, version)| info.group == *group && info.version != *version);
    match version.and_then(|(group, version)| schema::resource(group, version, info.plural)) {
        None => (info, objects.map(|object| object.map(Cow::Borrowed))),
        Some(target) => {
            let converted = |object: &Object| {
                let mut object = object.clone();
                schema::convert(&mut object, &target.api_version());
                Cow::Owned(object)
            };
            (target, objects.map(|object| object.map(converted)))
        }
    }
}
