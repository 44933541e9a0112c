//! The OwnerReferencesPermissionEnforcement plugin. An owner reference can cause or block a deletion, so setting one
//! requires the corresponding permission.

use std::collections::HashSet;

use schema::ObjectExt;
use serde_json::Value;

use super::cluster::Cluster;
use crate::{
    api::{Attributes, Status},
    authorization::{Action, Authorizer},
};

const OWNER_REFERENCES: &str = "/metadata/ownerReferences";

pub async fn validate(authorizer: &Authorizer, cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    let is_written = attributes.is_create() || attributes.is_update();
    let is_pod_status =
        attributes.group.is_empty() && attributes.resource == "pods" && attributes.subresource == "status";
    let owners = attributes.object.items(OWNER_REFERENCES);
    let old = attributes.old().items(OWNER_REFERENCES);
    if !is_written || is_pod_status || owners == old {
        return Ok(());
    }
    let user = &attributes.user;
    if !attributes.is_create() {
        let action = Action {
            verb: "delete",
            group: &attributes.group,
            version: &attributes.version,
            resource: &attributes.resource,
            subresource: &attributes.subresource,
            namespace: &attributes.namespace,
            name: &attributes.name,
            ..Action::default()
        };
        let decision = authorizer.authorize(user, &action).await;
        if !decision.allowed {
            let why = format!("cannot set an ownerRef on a resource you can't delete: {}, <nil>", decision.reason);
            return Err(attributes.forbidden(&why));
        }
    }
    let is_blocking = |owner: &&Value| owner.flag("/blockOwnerDeletion");
    let blocked: HashSet<&str> = old.iter().filter(is_blocking).map(|known| known.text("/uid")).collect();
    let was_blocking = |owner: &&Value| blocked.contains(owner.text("/uid"));
    let blocking: Vec<&Value> = owners.iter().filter(is_blocking).filter(|owner| !was_blocking(owner)).collect();
    let finalize = Action { verb: "update", version: "*", subresource: "finalizers", ..Action::default() };
    let any = Action { group: "*", resource: "*", name: "*", ..finalize };
    if blocking.is_empty() || authorizer.authorize(user, &any).await.allowed {
        return Ok(());
    }
    for owner in blocking {
        let version = owner.text("/apiVersion");
        let kind = owner.text("/kind");
        let (group, number) = version.split_once('/').unwrap_or(("", version));
        let Some((resource, is_namespaced)) = cluster.resource(group, number, kind).await? else {
            return Err(attributes.forbidden(&format!(
                "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion {version} \
                 Kind {kind}: no matches for kind {kind:?} in version {version:?}"
            )));
        };
        let namespace = if is_namespaced { attributes.namespace.as_str() } else { "" };
        let action = Action { group, resource: &resource, namespace, name: owner.text("/name"), ..finalize };
        let decision = authorizer.authorize(user, &action).await;
        if !decision.allowed {
            return Err(attributes.forbidden(&format!(
                "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on: {}, \
                 <nil>",
                decision.reason
            )));
        }
    }
    Ok(())
}
