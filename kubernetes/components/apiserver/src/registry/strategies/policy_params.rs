//! Authorizes `paramKind` and `paramRef`. A policy can leak parameters in messages, so its author must have read
//! access.

use schema::{Object, ObjectExt};
use serde_json::Value;

use crate::{api::Cause, authorization::Action, catalog::Catalog, registry::WriteContext, storage::At};

/// Returns the authorization error of an admission policy or binding.
pub async fn authorization_error(call: &WriteContext<'_>, new: &Object, old: Option<&Object>) -> Option<Cause> {
    let spec = &new["spec"];
    let user = &call.user.name;
    let catalog = call.registry.catalog();
    if old.is_some_and(|old| ["paramKind", "paramRef", "policyName"].iter().all(|name| old["spec"][name] == spec[name]))
    {
        return None;
    }
    if let Some(kind) = spec.get("paramKind") {
        call.authorize(&Action { verb: "get", namespace: "*", name: "*", ..action_for_kind(&catalog, kind) })
            .await
            .err()?;
        let kind = format!("kind={}, apiVersion={}", kind.text("/kind"), kind.text("/apiVersion"));
        let why =
            format!("user {user} must have \"get\" permission on all objects of the referenced paramKind ({kind})");
        return Some(Cause::forbidden("spec.paramKind", &why));
    }
    let reference = spec.get("paramRef")?;
    let namespace = reference.text("/namespace");
    let name = reference.text("/name");
    let verb = if name.is_empty() { "list" } else { "get" };
    let policy = policy(call, &catalog, spec.text("/policyName")).await.unwrap_or_default();
    let action = Action { verb, namespace, name, ..action_for_kind(&catalog, &policy["spec"]["paramKind"]) };
    call.authorize(&action).await.err()?;
    let what = if action.resource == "*" {
        "for all groups, versions and resources"
    } else {
        "on the object referenced by paramRef"
    };
    Some(Cause::forbidden("spec.paramRef", &format!("user {user} does not have {verb:?} permission {what}")))
}

async fn policy(call: &WriteContext<'_>, catalog: &Catalog, name: &str) -> Option<Object> {
    let policies =
        catalog.preferred(&call.resource.group, &call.resource.plural.replace("policybindings", "policies"))?;
    let item = call.registry.get(policies, "", name, At::Newest).await.ok()?;
    policies.decode(&item.value, item.revision).ok()
}

/// The authorization attributes for a `paramKind`. An unknown kind needs permission on all resources.
fn action_for_kind<'a>(catalog: &'a Catalog, kind: &'a Value) -> Action<'a> {
    let api_version = kind["apiVersion"].as_str().unwrap_or("*/*");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let found = catalog
        .resources()
        .iter()
        .find(|one| one.group == group && one.version == version && kind["kind"] == *one.kind);
    Action { group, version, resource: found.map_or("*", |found| &found.plural), ..Action::default() }
}
