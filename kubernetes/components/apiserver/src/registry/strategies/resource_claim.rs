//! The ResourceClaim strategy: authorizes admin access, allocation changes and drivers' status updates.

use std::collections::{BTreeSet, HashSet};

use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use crate::{
    api::{Cause, Status, paths},
    authorization::Action,
    registry::WriteContext,
    storage::At,
};

const ADMIN_LABEL: &str = "resource.kubernetes.io/admin-access";
const RESULTS: &str = "/status/allocation/devices/results";

/// Drops the status of devices that were deallocated.
pub fn status(old: &Object, new: &mut Object) {
    fn id(device: &Value) -> [&Value; 4] {
        ["driver", "pool", "device", "shareID"].map(|field| &device[field])
    }
    let [is_now, was] = [&*new, old].map(|claim| claim.items(RESULTS).iter().map(id).collect::<HashSet<_>>());
    let devices = new.items("/status/devices").iter();
    let devices: Vec<Value> =
        devices.filter(|it| is_now.contains(&id(it)) || !was.contains(&id(it))).cloned().collect();
    if devices.is_empty() {
        paths::remove(new, "status.devices");
    } else {
        paths::put(new, "status.devices", devices.into());
    }
}

/// Returns the authorization errors of a ResourceClaim or ResourceClaimTemplate.
pub async fn authorization_errors(
    call: &WriteContext<'_>,
    new: &Object,
    old: Option<&Object>,
) -> Result<Vec<Cause>, Status> {
    let mut causes = Vec::new();
    if let Some(field) = admin_access(new, old)
        && !namespace_allows_admin_access(call).await?
    {
        let why =
            format!("admin access to devices requires the `{ADMIN_LABEL}: true` label on the containing namespace");
        causes.push(Cause::forbidden(&field, &why));
    }
    let is_granular = call.registry.config.feature("DRAResourceClaimGranularStatusAuthorization").unwrap_or(true);
    if let Some(old) = old.filter(|_| is_granular && call.subresource == "status") {
        let verb = if call.options.is_patch { "patch" } else { "update" };
        let version = &call.resource.version;
        let action =
            Action { verb, group: "resource.k8s.io", version, resource: "resourceclaims", ..Action::default() };
        causes.extend(authorize_binding(call, action, &new["status"], &old["status"]).await);
        causes.extend(authorize_drivers(call, action, &new["status"], &old["status"]).await);
    }
    Ok(causes)
}

/// The path of the field that newly requests or grants admin access.
fn admin_access(new: &Object, old: Option<&Object>) -> Option<String> {
    let Some(old) = old else {
        let requests = new["spec"].get("spec").unwrap_or(&new["spec"]).items("/devices/requests");
        let at =
            requests.iter().position(|request| request.flag("/exactly/adminAccess") || request.flag("/adminAccess"))?;
        return Some(format!("spec.devices.requests[{at}].adminAccess"));
    };
    let granted = |claim: &Object| claim.items(RESULTS).iter().position(|result| result.flag("/adminAccess"));
    let at = granted(new).filter(|_| granted(old).is_none())?;
    Some(format!("status.allocation.devices.results[{at}].adminAccess"))
}

async fn namespace_allows_admin_access(call: &WriteContext<'_>) -> Result<bool, Status> {
    let catalog = call.registry.catalog();
    let Some(namespaces) = catalog.preferred("", "namespaces") else { return Ok(false) };
    let item = call.registry.get(namespaces, "", call.namespace, At::Newest).await?;
    Ok(namespaces.decode(&item.value, item.revision)?.label(ADMIN_LABEL) == Some("true"))
}

async fn authorize_binding(call: &WriteContext<'_>, action: Action<'_>, new: &Value, old: &Value) -> Option<Cause> {
    if ["allocation", "reservedFor"].iter().all(|field| new[field] == old[field]) {
        return None;
    }
    let denial = call.authorize(&Action { subresource: "binding", ..action }).await.err()?.message;
    let needed = format!("resource=\"resourceclaims/binding\", verb=\"{}\"", action.verb);
    let why = format!("changing status.allocation or status.reservedFor requires {needed} permission: {denial}");
    Some(Cause::forbidden("status.allocation", &why))
}

async fn authorize_drivers(call: &WriteContext<'_>, action: Action<'_>, new: &Value, old: &Value) -> Vec<Cause> {
    let Some(allocation) = new.get("allocation") else { return Vec::new() };
    let new = new.items("/devices");
    let old = old.items("/devices");
    let changed = new.iter().filter(|one| !old.contains(one)).chain(old.iter().filter(|one| !new.contains(one)));
    let names: BTreeSet<&str> = changed.map(|device| device.text("/driver")).collect();
    let mut verbs = vec![format!("arbitrary-node:{}", action.verb)];
    if is_on_allocated_node(call, allocation) {
        verbs.insert(0, format!("associated-node:{}", action.verb));
    }
    let mut causes = Vec::new();
    for name in names {
        let mut denials = Vec::new();
        for verb in &verbs {
            let action = Action { verb, subresource: "driver", namespace: call.namespace, name, ..action };
            denials.extend(call.authorize(&action).await.err());
        }
        if denials.len() == verbs.len() {
            let needed = format!("resource=\"resourceclaims/driver\", verb=\"[{}]\"", verbs.join(" "));
            let why = format!("changing status.devices requires {needed} permission: {}", denials[0].message);
            causes.push(Cause::forbidden("status.devices", &why));
        }
    }
    causes
}

/// Whether the user is a pod's service account on the single node that the claim is allocated to.
fn is_on_allocated_node(call: &WriteContext<'_>, allocation: &Value) -> bool {
    let nodes = call.user.extra.get("authentication.kubernetes.io/node-name");
    let Some([node]) = nodes.map(Vec::as_slice) else { return false };
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    call.user.name.starts_with("system:serviceaccount:")
        && allocation.items("/nodeSelector/nodeSelectorTerms") == [term]
}
