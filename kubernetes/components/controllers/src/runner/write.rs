//! One request that changes an object.

use std::sync::Arc;

use api_client::{Client, DeleteOptions, Error, Key, Patch, Resource};
use api_types::{ApiObject, BuiltIn};
use http::Method;
use serde::Deserialize;
use serde_json::json;

use super::{Counter, Event};

pub struct Write {
    pub resource: Resource,
    /// The name is empty if the API server generates it.
    pub key: Key,
    pub action: Action,
    /// Events for a successful write. A generated name is appended to their messages.
    pub on_success: Vec<Event>,
    /// The event for a failed write. The error is appended to its message.
    pub on_failure: Option<Event>,
    /// Counters that a successful write increases, with their labels and increments.
    pub counts: Vec<(Counter, Vec<String>, u64)>,
}

/// `subresource` is empty for the object itself.
pub enum Action {
    Create(Arc<dyn ApiObject>),
    /// The object's resource version is the precondition.
    Update {
        subresource: &'static str,
        object: Arc<dyn ApiObject>,
    },
    Patch {
        subresource: &'static str,
        patch: Patch,
    },
    Delete(DeleteOptions),
    /// An empty patch, upon which the API server stores the object in the current version and with the current key.
    Rewrite {
        manager: &'static str,
    },
}

/// The part of a write's response that the runner needs. The rest is skipped without being decoded.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Stored {
    pub name: String,
    pub resource_version: String,
}

impl Write {
    pub fn new(resource: &Resource, key: Key, action: Action) -> Self {
        Self { resource: resource.clone(), key, action, on_success: Vec::new(), on_failure: None, counts: Vec::new() }
    }

    pub fn create<K: BuiltIn>(object: K) -> Self {
        Self::new(&Resource::of::<K>(), Key::from_object(&object), Action::Create(Arc::new(object)))
    }

    pub fn update<K: BuiltIn>(object: K) -> Self {
        Self::update_subresource("", object)
    }

    pub fn update_status<K: BuiltIn>(object: K) -> Self {
        Self::update_subresource("status", object)
    }

    pub fn update_subresource<K: BuiltIn>(subresource: &'static str, object: K) -> Self {
        let key = Key::from_object(&object);
        Self::new(&Resource::of::<K>(), key, Action::Update { subresource, object: Arc::new(object) })
    }

    /// The patch carries the object's uid, so it cannot hit a successor with the same name.
    pub fn patch<K: BuiltIn>(object: &K, patch: Patch) -> Self {
        Self::patch_of(&Resource::of::<K>(), object, patch)
    }

    /// Like [`Write::patch`], for any resource.
    pub(crate) fn patch_of(resource: &Resource, object: &dyn ApiObject, patch: Patch) -> Self {
        let action = Action::Patch { subresource: "", patch: patch.with_uid(object.uid()) };
        Self::new(resource, Key::from_object(object), action)
    }

    /// Like [`Write::patch`], for the status.
    pub fn patch_status<K: BuiltIn>(object: &K, patch: Patch) -> Self {
        let action = Action::Patch { subresource: "status", patch: patch.with_uid(object.uid()) };
        Self::new(&Resource::of::<K>(), Key::from_object(object), action)
    }

    /// The object's uid is a precondition, so a successor with the same name is not deleted.
    pub fn delete<K: BuiltIn>(object: &K) -> Self {
        Self::delete_with(object, DeleteOptions::default())
    }

    pub(crate) fn delete_with<K: BuiltIn>(object: &K, options: DeleteOptions) -> Self {
        Self::delete_of(&Resource::of::<K>(), object, options)
    }

    /// Like [`Write::delete_with`], for any resource.
    pub(crate) fn delete_of(resource: &Resource, object: &dyn ApiObject, options: DeleteOptions) -> Self {
        let options = DeleteOptions { uid: Some(object.uid().to_owned()), ..options };
        Self::new(resource, Key::from_object(object), Action::Delete(options))
    }

    pub(crate) fn on_success(mut self, event: Event) -> Self {
        self.on_success.push(event);
        self
    }

    pub(crate) fn on_failure(mut self, event: Event) -> Self {
        self.on_failure = Some(event);
        self
    }

    /// The object of a create or update.
    #[cfg(test)]
    pub fn object<K: ApiObject>(&self) -> Option<&K> {
        let (Action::Create(object) | Action::Update { object, .. }) = &self.action else { return None };
        (&**object as &dyn std::any::Any).downcast_ref()
    }

    pub(super) async fn send(&self, client: &Client) -> Result<Stored, Error> {
        #[derive(Deserialize)]
        struct Response {
            #[serde(default)]
            metadata: Stored,
        }

        let path = |name: &str, subresource: &str| {
            let path = self.resource.path(&self.key.namespace, name);
            if subresource.is_empty() { path } else { format!("{path}/{subresource}") }
        };
        let name = &self.key.name;
        let response = match &self.action {
            Action::Create(object) => {
                client.request_bytes(Method::POST, &path("", ""), Some(object.to_json_bytes())).await?
            }
            Action::Update { subresource, object } => {
                client.request_bytes(Method::PUT, &path(name, subresource), Some(object.to_json_bytes())).await?
            }
            Action::Patch { subresource, patch } => client.patch_bytes(path(name, subresource), patch).await?,
            Action::Rewrite { manager } => {
                let path = format!("{}?fieldManager={manager}", path(name, ""));
                match client.patch_bytes(path, &Patch::Merge(json!({}))).await {
                    Err(error) if self.is_about_missing_object(&error) => return Ok(Stored::default()),
                    response => response?,
                }
            }
            Action::Delete(options) => {
                client.delete(&self.resource, &self.key.namespace, name, options).await?;
                return Ok(Stored::default());
            }
        };
        let response: Response = serde_json::from_slice(&response).map_err(|error| Error::Transport(error.into()))?;
        Ok(response.metadata)
    }

    /// A 404 can also mean that the version is no longer served, or that the namespace is missing.
    fn is_about_missing_object(&self, error: &Error) -> bool {
        let Error::Status { code: 404, status, .. } = error else { return false };
        status["details"]["name"] == self.key.name && status["details"]["kind"] == *self.resource.plural
    }
}
