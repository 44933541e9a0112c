//! The condition `StorageMigrating` and the `storedVersions` of the CustomResourceDefinition (CRD) of a migration.

use std::{borrow::Cow, sync::Arc};

use api_client::{Key, Patch, Resource};
use api_types::{Json, Time};
use schema::{Object, ObjectExt};
use serde_json::json;
use time::OffsetDateTime;

use crate::runner::{Action, Read, Stop, View, Write};

const DEFINITIONS: Resource = Resource {
    group: Cow::Borrowed("apiextensions.k8s.io"),
    version: Cow::Borrowed("v1"),
    plural: Cow::Borrowed("customresourcedefinitions"),
    kind: Cow::Borrowed("CustomResourceDefinition"),
    namespaced: false,
};
const MIGRATING: &str = "StorageMigrating";

pub struct Definition(Arc<Object>);

impl Definition {
    /// `key` is an API group and the plural name of a resource. Returns `None` if that is not a custom resource.
    pub fn read(key: &Key, view: &View) -> Result<Option<Self>, Stop> {
        if key.namespace.is_empty() {
            return Ok(None);
        }
        match view.read(Read::json(DEFINITIONS.path("", &format!("{}.{}", key.name, key.namespace))))? {
            Err(error) if error.is_not_found() => Ok(None),
            response => Ok(Some(Self(response?))),
        }
    }

    /// The condition records the generation whose storage version the objects will have.
    pub fn start(&self, migration: &str, now: OffsetDateTime) -> Write {
        self.write(self.status("True", "MigrationRunning", &format!("Migration {migration} is running"), now))
    }

    /// Reduces the stored versions to the current one, unless the CRD has changed since the start: some objects may
    /// then be stored in another version.
    pub fn complete(&self, now: OffsetDateTime) -> Option<Write> {
        let started = self.running_condition()?;
        let is_unchanged = started["observedGeneration"] == self.0["metadata"]["generation"];
        let message = if is_unchanged {
            "The migration has succeeded and the stored versions have been updated"
        } else {
            "The migration has succeeded but the stored versions have not been updated due to a generation mismatch"
        };
        let mut status = self.status("False", "MigrationSucceeded", message, now);
        if is_unchanged {
            let stored = self.0.items("/spec/versions").iter().filter(|version| version["storage"] == true);
            status["storedVersions"] = stored.map(|version| version["name"].clone()).collect();
        }
        Some(self.write(status))
    }

    /// Ends the condition of a migration that did not succeed. The stored versions stay.
    pub fn abandon(&self, now: OffsetDateTime) -> Option<Write> {
        self.running_condition()?;
        Some(self.write(self.status("False", "MigrationFailed", "The migration has failed", now)))
    }

    fn running_condition(&self) -> Option<&Object> {
        self.0.condition(MIGRATING).filter(|condition| condition["status"] == "True")
    }

    /// A merge patch of the status that sets the condition.
    fn status(&self, status: &str, reason: &str, message: &str, now: OffsetDateTime) -> Object {
        let condition = json!({
            "type": MIGRATING, "status": status, "reason": reason, "message": message,
            "lastTransitionTime": Time::from(now).to_json(), "observedGeneration": self.0["metadata"]["generation"],
        });
        let others = self.0.items("/status/conditions").iter().filter(|other| other["type"] != MIGRATING);
        json!({"conditions": others.cloned().chain([condition]).collect::<Vec<_>>()})
    }

    /// The write conflicts if the CRD has changed since it was read.
    fn write(&self, status: Object) -> Write {
        let patch = Patch::Merge(json!({"status": status})).with_resource_version(self.0.resource_version());
        Write::new(&DEFINITIONS, Key::of(&self.0), Action::Patch { subresource: "status", patch })
    }
}
