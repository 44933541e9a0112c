//! Privilege escalation prevention. Writing a role requires all of its permissions or the `escalate` verb. Writing a
//! binding requires all permissions of the bound role or the `bind` verb.

use std::collections::BTreeSet;

use schema::{Object, ObjectExt};

use super::{GROUP, Rbac, Rule, aggregate, compact, missing, quoted};
use crate::{
    api::{Attributes, Operation, Status, User},
    authorization::{Action, Authorizer},
};

/// Rejects a role or binding that grants permissions which the user does not hold. Other requests pass.
///
/// `escalate` is checked for the name in the request URL. A POST has no name there.
pub(crate) async fn check(authorizer: &Authorizer, attributes: &Attributes, url_name: &str) -> Result<(), Status> {
    let user = &*attributes.user;
    let object = &attributes.object;
    let is_write = matches!(attributes.operation, Operation::Create | Operation::Update);
    if attributes.group != GROUP || !is_write || user.groups.iter().any(|group| group == "system:masters") {
        return Ok(());
    }
    if attributes.old_object.as_deref().is_some_and(|old| changes_only_gc_fields(object, old)) {
        return Ok(());
    }
    let rbac = authorizer.rbac();
    let resource = attributes.resource.as_str();
    let action = Action { group: GROUP, version: "*", namespace: &attributes.namespace, ..Action::default() };
    let forbid = |why: String| Status::forbidden(GROUP, resource, object.name(), &why);
    match resource {
        "roles" | "clusterroles" => {
            let action = Action { verb: "escalate", resource, name: url_name, ..action };
            if authorizer.authorize(user, &action).await.allowed {
                return Ok(());
            }
            let rules: Vec<Rule> = object.items("/rules").iter().map(Rule::parse).collect();
            rbac.confirm_no_escalation(user, &attributes.namespace, &rules).await.map_err(forbid)?;
            let is_aggregated = |role: &Object| !role.items("/aggregationRule/clusterRoleSelectors").is_empty();
            if is_aggregated(object) || attributes.old_object.as_deref().is_some_and(is_aggregated) {
                let any = || vec!["*".to_owned()];
                let all = [
                    Rule { verbs: any(), groups: any(), resources: any(), ..Rule::default() },
                    Rule { verbs: any(), paths: any(), ..Rule::default() },
                ];
                let confirmed = rbac.confirm_no_escalation(user, &attributes.namespace, &all).await;
                confirmed
                    .map_err(|_| forbid("must have cluster-admin privileges to use the aggregationRule".to_owned()))?;
            }
            Ok(())
        }
        "rolebindings" | "clusterrolebindings" => {
            let kind = object.text("/roleRef/kind");
            let name = object.text("/roleRef/name");
            let roles = match kind {
                "Role" => "roles",
                "ClusterRole" => "clusterroles",
                _ => "",
            };
            let action = Action { verb: "bind", resource: roles, name, ..action };
            if !roles.is_empty() && authorizer.authorize(user, &action).await.allowed {
                return Ok(());
            }
            rbac.synced().await;
            let rules = rbac.role(kind, name, &attributes.namespace).map_err(|error| match roles {
                "" => Status::internal(&error.to_string()),
                // Upstream's message uses the kind in place of the resource here.
                _ => Status::not_found(GROUP, &kind.to_lowercase(), name),
            })?;
            rbac.confirm_no_escalation(user, &attributes.namespace, &rules).await.map_err(forbid)
        }
        _ => Ok(()),
    }
}

/// Whether an update changes only the fields that the garbage collector maintains.
pub(crate) fn changes_only_gc_fields(object: &Object, old: &Object) -> bool {
    let without = |object: &Object| {
        let mut object = object.clone();
        if let Some(metadata) = object["metadata"].as_object_mut() {
            for field in ["ownerReferences", "finalizers", "selfLink", "managedFields"] {
                metadata.remove(field);
            }
        }
        object
    };
    without(object) == without(old)
}

impl Rbac {
    /// Fails with a list of the rules that the user does not hold.
    async fn confirm_no_escalation(&self, user: &User, namespace: &str, rules: &[Rule]) -> Result<(), String> {
        let (held, errors) = self.rules_for(user, namespace).await;
        let missing = missing(&held, rules);
        if missing.is_empty() {
            return Ok(());
        }
        let missing: BTreeSet<String> = compact(missing).iter().map(Rule::describe).collect();
        let missing: Vec<String> = missing.into_iter().collect();
        let mut why = format!(
            "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}",
            user.name,
            quoted(&user.groups),
            missing.join("\n")
        );
        if !errors.is_empty() {
            why.push_str(&format!("; resolution errors: [{}]", aggregate(&errors)));
        }
        Err(why)
    }
}
