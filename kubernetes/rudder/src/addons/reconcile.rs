//! Creates an add-on object, or brings an existing one up to date.

use api_client::{Client, DeleteOptions, Error};
use api_types::{
    BuiltIn, List,
    core::Service,
    rbac::{ClusterRole, ClusterRoleBinding, Role, RoleBinding, Subject},
    storage::StorageClass,
};

/// A kind of add-on object. By default an existing object is left as it is.
pub trait Addon: BuiltIn {
    /// Returns whether an immutable field differs, so that the object must be deleted and created again.
    fn needs_replacing(&self, _wanted: &Self) -> bool {
        false
    }

    /// Copies the fields that Rudder manages from `wanted`.
    fn merge(&mut self, _wanted: &Self) {}
}

impl Addon for Service {}

impl Addon for StorageClass {}

impl Addon for ClusterRole {
    fn merge(&mut self, wanted: &Self) {
        self.rules = wanted.rules.clone();
    }
}

impl Addon for Role {
    fn merge(&mut self, wanted: &Self) {
        self.rules = wanted.rules.clone();
    }
}

impl Addon for ClusterRoleBinding {
    fn needs_replacing(&self, wanted: &Self) -> bool {
        self.role_ref != wanted.role_ref
    }

    fn merge(&mut self, wanted: &Self) {
        add_missing(&mut self.subjects, &wanted.subjects);
    }
}

impl Addon for RoleBinding {
    fn needs_replacing(&self, wanted: &Self) -> bool {
        self.role_ref != wanted.role_ref
    }

    fn merge(&mut self, wanted: &Self) {
        add_missing(&mut self.subjects, &wanted.subjects);
    }
}

/// Subjects that an administrator has added are kept.
fn add_missing(subjects: &mut List<Subject>, wanted: &[Subject]) {
    for subject in wanted {
        if !subjects.contains(subject) {
            subjects.push(subject.clone());
        }
    }
}

pub async fn reconcile<K: Addon>(client: &Client, wanted: &K) -> Result<(), Error> {
    let existing = match client.api::<K>().get(wanted.namespace(), wanted.name()).await {
        Err(error) if error.is_not_found() => {
            client.api().create(wanted).await?;
            tracing::info!(kind = %K::KIND, name = wanted.name(), "created");
            return Ok(());
        }
        result => result?,
    };
    if existing.annotation("rbac.authorization.kubernetes.io/autoupdate") == Some("false") {
        return Ok(());
    }
    if existing.needs_replacing(wanted) {
        client.api::<K>().delete(wanted.namespace(), wanted.name(), &DeleteOptions::default()).await?;
        return client.api().create(wanted).await.map(drop);
    }
    let mut updated = existing.clone();
    updated.merge(wanted);
    if updated != existing {
        client.api().update(&updated).await?;
        tracing::info!(kind = %K::KIND, name = wanted.name(), "updated");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::addons::rbac::{cluster_role_binding, group, user};

    #[test]
    fn a_binding_keeps_other_subjects_and_is_replaced_for_another_role() {
        let wanted = cluster_role_binding("a", "view", [group("admins")]);
        let mut existing = cluster_role_binding("a", "view", [user("admins")]);
        existing.merge(&wanted);
        existing.merge(&wanted);
        assert_eq!(*existing.subjects, [user("admins"), group("admins")]);
        assert!(!existing.needs_replacing(&wanted));
        assert!(cluster_role_binding("a", "edit", [group("admins")]).needs_replacing(&wanted));
    }
}
