//! Builds RBAC objects.

use api_types::{
    List, Str,
    meta::ObjectMeta,
    rbac::{ClusterRole, ClusterRoleBinding, PolicyRule, RoleRef, Subject},
};

const GROUP: &str = "rbac.authorization.k8s.io";

pub fn user(name: &str) -> Subject {
    Subject { api_group: GROUP.into(), kind: "User".into(), name: name.into(), ..Subject::default() }
}

pub fn group(name: &str) -> Subject {
    Subject { kind: "Group".into(), ..user(name) }
}

pub fn service_account(namespace: &str, name: &str) -> Subject {
    Subject { kind: "ServiceAccount".into(), namespace: namespace.into(), name: name.into(), ..Subject::default() }
}

pub fn rule(verbs: &[&str], api_group: &str, resources: &[&str]) -> PolicyRule {
    let list = |names: &[&str]| names.iter().copied().map(Str::from).collect();
    PolicyRule { api_groups: list(&[api_group]), resources: list(resources), verbs: list(verbs), ..Default::default() }
}

pub fn role_ref(kind: &str, name: &str) -> RoleRef {
    RoleRef { api_group: GROUP.into(), kind: kind.into(), name: name.into(), ..RoleRef::default() }
}

pub fn cluster_role(name: &str, rules: impl Into<List<PolicyRule>>) -> ClusterRole {
    ClusterRole { metadata: ObjectMeta::named("", name), rules: rules.into(), ..ClusterRole::default() }
}

pub fn cluster_role_binding(name: &str, role: &str, subjects: impl Into<List<Subject>>) -> ClusterRoleBinding {
    ClusterRoleBinding {
        metadata: ObjectMeta::named("", name),
        role_ref: role_ref("ClusterRole", role),
        subjects: subjects.into(),
        ..ClusterRoleBinding::default()
    }
}
