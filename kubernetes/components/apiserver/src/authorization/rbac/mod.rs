//! The RBAC authorizer. Permissions are additive: any rule of any role bound to the user can allow a request.

mod binding;
pub(crate) mod default_policy;
mod escalation;
mod rule;

use std::{ops::ControlFlow, sync::Arc};

use schema::{Object, ObjectExt};

use self::binding::{Bindings, Bound};
pub(crate) use self::escalation::{changes_only_gc_fields, check as check_escalation};
pub use self::rule::{Rule, compact, missing, quoted};
use super::{Action, Decision};
use crate::{
    api::User,
    authentication::aggregate,
    loopback::{
        View,
        informer::{InformerCache, Objects, Parse},
    },
};

/// Why a binding's role cannot be resolved.
#[derive(Debug, thiserror::Error)]
enum RoleError {
    #[error("unsupported role reference kind: {0:?}")]
    UnsupportedKind(String),
    #[error("{kind}.{GROUP} {name:?} not found")]
    NotFound { kind: String, name: String },
}

pub(crate) const GROUP: &str = "rbac.authorization.k8s.io";

type Rules = Arc<Vec<Rule>>;

pub struct Rbac {
    roles: Objects<Rules>,
    cluster_roles: Objects<Rules>,
    bindings: InformerCache<Bindings>,
    cluster_bindings: InformerCache<Bindings>,
}

impl Parse for Rules {
    fn parse(role: &Arc<Object>) -> Self {
        Arc::new(role.items("/rules").iter().map(Rule::parse).collect())
    }
}

impl Rbac {
    pub fn new(view: &dyn View) -> Self {
        Self {
            roles: InformerCache::new(view, GROUP, "roles"),
            cluster_roles: InformerCache::new(view, GROUP, "clusterroles"),
            bindings: InformerCache::new(view, GROUP, "rolebindings"),
            cluster_bindings: InformerCache::new(view, GROUP, "clusterrolebindings"),
        }
    }

    pub async fn authorize(&self, user: &User, action: &Action<'_>) -> Decision {
        self.synced().await;
        let mut errors: Vec<String> = Vec::new();
        let allowed = self.visit(user, action.namespace, &mut errors, |bound, rules| {
            if rules.iter().any(|rule| rule.allows(action)) {
                return ControlFlow::Break(format!("RBAC: allowed by {}", bound.describe()));
            }
            ControlFlow::Continue(())
        });
        match (allowed, errors.as_slice()) {
            (Some(reason), _) => Decision::allow(reason),
            (None, []) => Decision::no_opinion(""),
            (None, errors) => Decision::no_opinion(format!("RBAC: {}", aggregate(errors))),
        }
    }

    /// The user's rules in a namespace (empty for cluster scope), and the errors from resolving roles.
    pub(crate) async fn rules_for(&self, user: &User, namespace: &str) -> (Vec<Rule>, Vec<String>) {
        self.synced().await;
        let mut all = Vec::new();
        let mut errors = Vec::new();
        self.visit(user, namespace, &mut errors, |_, rules| -> ControlFlow<()> {
            all.extend(rules.iter().cloned());
            ControlFlow::Continue(())
        });
        (all, errors)
    }

    fn role(&self, kind: &str, name: &str, namespace: &str) -> Result<Rules, RoleError> {
        let (roles, namespace) = match kind {
            "Role" => (&self.roles, namespace),
            "ClusterRole" => (&self.cluster_roles, ""),
            _ => return Err(RoleError::UnsupportedKind(kind.to_owned())),
        };
        let rules = roles.read().get(namespace, name).cloned();
        rules.ok_or_else(|| RoleError::NotFound { kind: kind.to_lowercase(), name: name.to_owned() })
    }

    pub fn has_synced(&self) -> bool {
        self.roles.has_synced()
            && self.cluster_roles.has_synced()
            && self.bindings.has_synced()
            && self.cluster_bindings.has_synced()
    }

    async fn synced(&self) {
        self.roles.synced().await;
        self.cluster_roles.synced().await;
        self.bindings.synced().await;
        self.cluster_bindings.synced().await;
    }

    /// Calls `each` with every applicable binding and its rules, until it breaks.
    fn visit<T>(
        &self,
        user: &User,
        namespace: &str,
        errors: &mut Vec<String>,
        mut each: impl FnMut(&Bound, &[Rule]) -> ControlFlow<T>,
    ) -> Option<T> {
        let cluster_bindings = self.cluster_bindings.read();
        let bindings = self.bindings.read();
        let local = (!namespace.is_empty()).then(|| bindings.of(user, namespace));
        for bound in cluster_bindings.of(user, "").chain(local.into_iter().flatten()) {
            let binding = &bound.binding;
            match self.role(&binding.role_kind, &binding.role, &binding.namespace) {
                Ok(rules) => {
                    if let ControlFlow::Break(found) = each(bound, &rules) {
                        return Some(found);
                    }
                }
                Err(error) => errors.push(error.to_string()),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests;
