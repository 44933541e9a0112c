//! Whether an object may be stored as it is, by the rules of its kind.

use std::borrow::Cow;

use schema::{
    Object, ObjectExt, ResourceInfo,
    validate::{Change, Rules, blocks_expressions, finalizer_warnings, schema_place},
};

use super::{claim, key_pair, params, request, selectors};
use crate::{
    Cause, Status,
    admission::template,
    bootstrap::flow_control,
    custom::{Custom, has_readable_authority},
    write::{Call, sent},
};

/// Objects of these groups are judged in one version, whichever they come in.
const JUDGED_IN: [(&str, &str); 2] = [("autoscaling", "v2"), ("resource.k8s.io", "v1")];

/// Judges an object as it would be stored. `old` is what is there now.
pub async fn validate(call: &Call<'_>, new: &Object, old: Option<&Object>) -> Result<(), Status> {
    check(call, new, old)?;
    let denied = match (call.resource.group.as_ref(), call.resource.plural.as_ref()) {
        ("admissionregistration.k8s.io", _) => Vec::from_iter(Box::pin(params::denied(call, new, old)).await),
        ("resource.k8s.io", "resourceclaims" | "resourceclaimtemplates") => {
            Box::pin(claim::denied(call, new, old)).await?
        }
        _ => Vec::new(),
    };
    refuse(call, denied)
}

/// What does not depend on who writes.
fn check(call: &Call<'_>, new: &Object, old: Option<&Object>) -> Result<(), Status> {
    let Some(subresource) = judged_as(call) else { return Ok(()) };
    let resource = call.resource;
    if let Some(custom) = &resource.custom {
        return judge(call, custom, subresource, new, old);
    }
    let Some(info) = resource.built_in else { return Ok(()) };
    let (info, [new, old]) = in_judged_version(info, [Some(new), old]);
    let Some(new) = new else { return Ok(()) };
    let change = Change { resource: info, subresource, new: &new, old: old.as_deref() };
    let mut faults = as_sent(call, &change, change.faults());
    if faults.is_empty() && resource.is("apiextensions.k8s.io", "customresourcedefinitions") && subresource.is_empty() {
        faults = unreadable(change.new, change.old);
    }
    match (info.group, subresource) {
        ("apiextensions.k8s.io", "") => faults.extend(change.old.and_then(|old| lost_authority(change.new, old))),
        ("admissionregistration.k8s.io", "") => faults.extend(cel_rules::unreadable(change.new, change.old)),
        ("certificates.k8s.io", _) if faults.is_empty() => faults.extend(request::unreadable(change.new, change.old)),
        ("flowcontrol.apiserver.k8s.io", "") => faults.extend(flow_control::changed_mandatory(change.new)),
        ("resource.k8s.io", "") => faults.extend(selectors::unreadable(info, change.new, change.old)),
        _ => {}
    }
    if !call.registry.config.allow_privileged && subresource != "status" {
        faults.splice(0..0, privileged(info, change.new));
    }
    refuse(call, faults)?;
    change.warnings().into_iter().for_each(|warning| call.notes.warn(warning));
    if resource.is("", "secrets") {
        key_pair::fault(change.new).into_iter().for_each(|warning| call.notes.warn(warning));
    }
    Ok(())
}

/// Containers that ask for all rights on their node.
fn privileged(info: &ResourceInfo, object: &Object) -> Vec<schema::Cause> {
    let place = if (info.group, info.plural) == ("", "pods") { Some("") } else { template(info.group, info.plural) };
    let Some(place) = place else { return Vec::new() };
    let (mut faults, spec) = (Vec::new(), format!("{place}/spec"));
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

/// The same faults with lists and maps that the client has sent as empty shown so, and not as absent.
fn as_sent(call: &Call<'_>, change: &Change<'_>, faults: Vec<schema::Cause>) -> Vec<schema::Cause> {
    if faults.is_empty() {
        return faults;
    }
    let Ok(body) = serde_json::from_slice(&call.notes.body.lock()) else { return faults };
    let mut new = change.new.clone();
    sent::restore(&body, &mut new, &change.resource.schema, |_| true);
    let shown = Change { new: &new, ..*change }.faults();
    let is_same = |(a, b): (&schema::Cause, &schema::Cause)| a.field == b.field && a.reason == b.reason;
    if shown.len() == faults.len() && shown.iter().zip(&faults).all(is_same) { shown } else { faults }
}

fn refuse(call: &Call<'_>, faults: Vec<impl Into<Cause>>) -> Result<(), Status> {
    refuse_as(call, &call.resource.kind, faults)
}

fn refuse_as(call: &Call<'_>, kind: &str, faults: Vec<impl Into<Cause>>) -> Result<(), Status> {
    if faults.is_empty() {
        return Ok(());
    }
    let faults: Vec<Cause> = faults.into_iter().map(Into::into).collect();
    Err(Status::invalid(&call.resource.group, kind, call.name, &faults))
}

/// Judges a custom resource by its definition: its schema, and then the schema's expressions.
fn judge(
    call: &Call<'_>,
    custom: &Custom,
    subresource: &str,
    new: &Object,
    old: Option<&Object>,
) -> Result<(), Status> {
    let mut faults = custom.checks.faults(new, old, subresource);
    let mut warnings = finalizer_warnings(new, old);
    if let Some(rules) = &custom.rules {
        match blocks_expressions(&faults) {
            Some(cause) => faults.push(cause),
            None => {
                let judgement = rules.judge(custom.checks.rules(), new, old);
                faults.extend(judgement.faults);
                warnings.extend(judgement.warnings);
            }
        }
    }
    refuse_as(call, new.text("/kind"), faults)?;
    warnings.into_iter().for_each(|warning| call.notes.warn(warning));
    Ok(())
}

/// A definition that is served must not lose the way to its conversion webhook.
fn lost_authority(new: &Object, old: &Object) -> Option<schema::Cause> {
    let is_used = old.is_condition_true("Established") && new.text("/spec/conversion/strategy") == "Webhook";
    let is_lost = is_used && has_readable_authority(old) && !has_readable_authority(new);
    let bundle = new.text("/spec/conversion/webhook/clientConfig/caBundle");
    is_lost.then(|| schema::Cause {
        reason: "FieldValueInvalid",
        field: "spec.conversion.webhookClientConfig.caBundle".to_owned(),
        message: format!(
            "Invalid value: {bundle:?}: unable to load root certificates: unable to parse bytes as PEM block"
        ),
    })
}

/// Expressions of a definition that cannot be read. Those that were there before stay.
fn unreadable(new: &Object, old: Option<&Object>) -> Vec<schema::Cause> {
    let mut faults = Vec::new();
    for (at, version) in new.items("/spec/versions").iter().enumerate() {
        let before = old.and_then(|old| old.items("/spec/versions").iter().find(|row| row["name"] == version["name"]));
        if before.is_some_and(|before| before["schema"] == version["schema"]) {
            continue;
        }
        let Some(place) = schema_place(new, at) else { continue };
        faults.extend(cel_rules::rule_faults(&Rules::new(&version["schema"]["openAPIV3Schema"]), &place));
    }
    faults
}

/// The subresource whose rules count. `None` if what it stands for was judged before it became a change of the object: a
/// binding, an eviction.
fn judged_as<'a>(call: &Call<'a>) -> Option<&'a str> {
    let is_own = |part: &crate::catalog::Subresource| part.kind == call.resource.kind;
    match call.subresource {
        "" | "scale" => Some(""),
        name => call.resource.subresource(name).is_some_and(is_own).then_some(name),
    }
}

type Judged<'a> = Option<Cow<'a, Object>>;

fn in_judged_version<'a>(
    info: &'static ResourceInfo,
    objects: [Option<&'a Object>; 2],
) -> (&'static ResourceInfo, [Judged<'a>; 2]) {
    let version = JUDGED_IN.iter().find(|(group, version)| info.group == *group && info.version != *version);
    match version.and_then(|(group, version)| schema::resource(group, version, info.plural)) {
        None => (info, objects.map(|object| object.map(Cow::Borrowed))),
        Some(judged) => {
            let converted = |object: &Object| {
                let mut object = object.clone();
                schema::convert(&mut object, &judged.api_version());
                Cow::Owned(object)
            };
            (judged, objects.map(|object| object.map(converted)))
        }
    }
}
