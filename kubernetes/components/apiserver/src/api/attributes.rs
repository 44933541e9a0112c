use std::{collections::BTreeMap, sync::Arc, time::Instant};

use api_types::Json;
use schema::{Object, ObjectExt};

use super::{Status, User, typed};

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

/// A write request, as admission plugins see it.
#[derive(Debug, Clone)]
pub struct Attributes {
    pub user: Arc<User>,
    pub operation: Operation,
    pub group: String,
    /// The API version of the request.
    pub version: String,
    /// The plural resource name.
    pub resource: String,
    /// Empty for the resource itself.
    pub subresource: String,
    pub namespace: String,
    /// Empty for `generateName` and for deletecollection.
    pub name: String,
    /// The object to store or, for a subresource, the request body (`Binding`, `Scale`, `PodExecOptions`). Null for a
    /// delete.
    pub object: Object,
    /// The stored object. `None` for a create.
    pub old_object: Option<Arc<Object>>,
    /// The request's `CreateOptions`, `UpdateOptions` or `DeleteOptions`.
    pub options: Object,
    pub dry_run: bool,
    /// When the request times out.
    pub deadline: Option<Instant>,
    /// Warnings that plugins add. The client receives them in `Warning` headers.
    pub warnings: Vec<String>,
    /// Audit annotations that plugins add.
    pub annotations: BTreeMap<String, String>,
}

impl Attributes {
    /// A create by the user `alice`. `resource` includes the group, as in `deployments.apps`.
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

    /// Whether the request is for this resource and not for one of its subresources.
    pub fn is(&self, group: &str, resource: &str) -> bool {
        self.subresource.is_empty() && self.group == group && self.resource == resource
    }

    pub fn is_create(&self) -> bool {
        self.operation == Operation::Create
    }

    pub(crate) fn is_update(&self) -> bool {
        self.operation == Operation::Update
    }

    /// Whether the request is for a pod and not for one of its subresources.
    pub fn is_pod(&self) -> bool {
        self.is("", "pods")
    }

    /// The stored object, or null if there is none.
    pub fn old(&self) -> &Object {
        self.old_object.as_deref().unwrap_or(&Object::Null)
    }

    /// Decodes some fields of an object for a security check, as [`typed::fields`] does. Failure rejects the request.
    pub(crate) fn decode<T: Json + Default>(&self, object: &Object, pointers: &[&str]) -> Result<T, Status> {
        typed::fields(object, pointers)
            .map_err(|error| self.forbidden(&format!("an object cannot be decoded: {error}")))
    }

    /// The 403 with which a plugin rejects the request.
    pub fn forbidden(&self, why: &str) -> Status {
        let names = [&self.name, self.object.name(), self.object.text("/metadata/generateName"), "Unknown"];
        let name = names.into_iter().find(|name| !name.is_empty()).expect("the last one is not");
        Status::forbidden(&self.group, &self.resource, name, why)
    }
}
