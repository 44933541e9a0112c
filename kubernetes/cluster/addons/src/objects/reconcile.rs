//! Creates an add-on object, or brings an existing one up to date.

use api_client::{Client, DeleteOptions, Error};
use api_types::{
    BuiltIn, List,
    core::Service,
    rbac::{ClusterRole, ClusterRoleBinding, Role, RoleBinding, Subject},
    storage::StorageClass,
};

use super::REVISION;

const REVISION_ANNOTATION: &str = "rudder.io/addon-revision";
const ATTEMPTS: usize = 5;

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

impl Addon for StorageClass {
    /// An earlier release's class becomes expandable. An administrator's `false` stays.
    fn merge(&mut self, wanted: &Self) {
        if self.provisioner == wanted.provisioner {
            self.allow_volume_expansion = self.allow_volume_expansion.or(wanted.allow_volume_expansion);
        }
    }
}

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
    // Servers that start together reconcile the same objects.
    for _ in 1..ATTEMPTS {
        match try_reconcile(client, wanted).await {
            Err(error) if error.is_conflict() || error.is_already_exists() || error.is_not_found() => {}
            done => return done,
        }
    }
    try_reconcile(client, wanted).await
}

async fn try_reconcile<K: Addon>(client: &Client, wanted: &K) -> Result<(), Error> {
    let existing = match client.api::<K>().get(wanted.namespace(), wanted.name()).await {
        Err(error) if error.is_not_found() => {
            client.api().create(&with_revision(wanted.clone())).await?;
            tracing::info!(kind = %K::KIND, name = wanted.name(), "created");
            return Ok(());
        }
        result => result?,
    };
    if is_left_alone(&existing) {
        return Ok(());
    }
    if existing.needs_replacing(wanted) {
        let unchanged =
            DeleteOptions { resource_version: Some(existing.resource_version().into()), ..Default::default() };
        client.api::<K>().delete(wanted.namespace(), wanted.name(), &unchanged).await?;
        return client.api().create(&with_revision(wanted.clone())).await.map(drop);
    }
    let mut updated = existing.clone();
    updated.merge(wanted);
    if updated != existing {
        client.api().update(&with_revision(updated)).await?;
        tracing::info!(kind = %K::KIND, name = wanted.name(), "updated");
    }
    Ok(())
}

/// Whether an administrator has taken the object over, or a newer release has written it.
fn is_left_alone(existing: &impl Addon) -> bool {
    let revision = existing.annotation(REVISION_ANNOTATION).and_then(|revision| revision.parse().ok());
    existing.annotation("rbac.authorization.kubernetes.io/autoupdate") == Some("false") || revision > Some(REVISION)
}

fn with_revision<K: Addon>(mut object: K) -> K {
    object.metadata_mut().annotations.insert(REVISION_ANNOTATION, REVISION.to_string());
    object
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::rbac::{cluster_role_binding, group, user};

    #[test]
    fn the_class_of_an_earlier_release_becomes_expandable() {
        let class = |provisioner: &str, allow_volume_expansion| StorageClass {
            provisioner: provisioner.into(),
            allow_volume_expansion,
            ..StorageClass::default()
        };
        for (mut existing, expected) in
            [(class("own", None), Some(true)), (class("own", Some(false)), Some(false)), (class("other", None), None)]
        {
            existing.merge(&class("own", Some(true)));
            assert_eq!(existing.allow_volume_expansion, expected);
        }
    }

    #[test]
    fn only_an_object_of_a_newer_release_is_left_alone() {
        let mut binding = cluster_role_binding("a", "view", [group("admins")]);
        assert!(!is_left_alone(&binding) && !is_left_alone(&with_revision(binding.clone())));
        binding.metadata.annotations.insert(REVISION_ANNOTATION, (REVISION + 1).to_string());
        assert!(is_left_alone(&binding));
    }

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
