use std::{collections::BTreeMap, sync::Arc, time::Instant};

use schema::{Object, ObjectExt};

use crate::{Status, User};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
    /// `exec`, `attach`, `portforward`, `proxy`.
    Connect,
}

impl Operation {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// A write on its way to the store, as admission sees it.
#[derive(Debug, Clone)]
pub struct Attributes {
    pub user: Arc<User>,
    pub operation: Operation,
    pub group: String,
    /// Of the request.
    pub version: String,
    /// The plural.
    pub resource: String,
    /// Empty for the resource itself.
    pub subresource: String,
    pub namespace: String,
    /// Empty when it will be generated, and where a whole collection is deleted.
    pub name: String,
    /// What is to be stored (or, for a subresource, what was sent: a `Binding`, a `Scale`, `PodExecOptions`); null for a
    /// delete.
    pub object: Object,
    /// What is stored now; none for a create.
    pub old_object: Option<Arc<Object>>,
    /// `CreateOptions` and the like, as sent.
    pub options: Object,
    pub dry_run: bool,
    /// When the client gets a timeout in place of an answer.
    pub deadline: Option<Instant>,
    /// Plugins add what the client shall read in `Warning` headers.
    pub warnings: Vec<String>,
    /// Plugins add what the audit log shall know.
    pub annotations: BTreeMap<String, String>,
}

impl Attributes {
    /// Alice creates an object of a resource: `deployments.apps`.
    #[cfg(test)]
    pub fn creating(resource: &str, object: Object) -> Self {
        let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
        Self {
            user: Arc::new(User { name: "alice".to_owned(), ..User::default() }),
            operation: Operation::Create,
            group: group.to_owned(),
            version: "v1".to_owned(),
            resource: resource.to_owned(),
            subresource: String::new(),
            namespace: object.namespace().to_owned(),
            name: object.name().to_owned(),
            object,
            old_object: None,
            options: serde_json::json!({}),
            dry_run: false,
            deadline: None,
            warnings: Vec::new(),
            annotations: BTreeMap::new(),
        }
    }

    /// Whether the write is to this resource itself, not to a subresource.
    pub fn is(&self, group: &str, resource: &str) -> bool {
        self.subresource.is_empty() && self.group == group && self.resource == resource
    }

    /// Whether the write creates or updates.
    pub fn is_create(&self) -> bool {
        self.operation == Operation::Create
    }

    pub fn is_update(&self) -> bool {
        self.operation == Operation::Update
    }

    /// Whether it is a pod that is written, and not a subresource.
    pub fn is_pod(&self) -> bool {
        self.is("", "pods")
    }

    /// What is stored now, null if there is nothing.
    pub fn old(&self) -> &Object {
        self.old_object.as_deref().unwrap_or(&Object::Null)
    }

    /// The 403 of a plugin that refuses the write.
    pub fn forbidden(&self, why: &str) -> Status {
        let names = [&self.name, self.object.name(), self.object.text("/metadata/generateName"), "Unknown"];
        let name = names.into_iter().find(|name| !name.is_empty()).expect("the last one is not");
        Status::forbidden(&self.group, &self.resource, name, why)
    }
}
