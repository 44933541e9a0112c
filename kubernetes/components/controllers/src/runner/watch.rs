//! Event handlers: which keys a change of an object adds to a controller's work queue.

use api_client::{Client, Delta, Key, Resource, Selection};
use api_types::{ApiObject, BuiltIn};

use super::{View, informers::Handle};

type Handler = Box<dyn Fn(Delta<dyn ApiObject>, &View) -> Vec<Key> + Send + Sync>;

/// An informer that a controller reads, and its event handler. A handler runs for every change of the resource, so it
/// should use indexes instead of lists.
pub struct Watch {
    pub(super) resource: Resource,
    /// `None` if only metadata is read.
    start_typed: Option<fn(&Client, Option<Selection>) -> Handle>,
    selection: Option<Selection>,
    pub(super) handler: Option<Handler>,
    pub(super) is_optional: bool,
}

impl Watch {
    pub fn new<K: BuiltIn>(handler: impl Fn(&Delta<K>, &View) -> Vec<Key> + Send + Sync + 'static) -> Self {
        Self { handler: Some(Box::new(move |delta, view| handler(&delta.downcast(), view))), ..Self::cache_only::<K>() }
    }

    /// Watches the metadata of any resource.
    pub fn metadata(
        resource: &Resource,
        handler: impl Fn(&Delta<dyn ApiObject>, &View) -> Vec<Key> + Send + Sync + 'static,
    ) -> Self {
        let handler: Handler = Box::new(move |delta, view| handler(&delta, view));
        Self {
            resource: resource.clone(),
            start_typed: None,
            selection: None,
            handler: Some(handler),
            is_optional: false,
        }
    }

    /// Makes a kind readable without queueing anything.
    pub(crate) fn cache_only<K: BuiltIn>() -> Self {
        Self {
            resource: Resource::of::<K>(),
            start_typed: Some(Handle::typed::<K>),
            selection: None,
            handler: None,
            is_optional: false,
        }
    }

    /// Queues the object's own key.
    pub fn each<K: BuiltIn>() -> Self {
        Self::new(|delta: &Delta<K>, _| vec![delta.key()])
    }

    /// Queues the namespace of each object that has this name.
    pub(crate) fn namespaces_of<K: BuiltIn>(name: &'static str) -> Self {
        Self::new(move |delta: &Delta<K>, _| {
            let object = delta.object();
            if object.name() == name { vec![Key::new("", object.namespace())] } else { Vec::new() }
        })
    }

    /// Queues the object's controller, before and after the change, if it is an `Owner`.
    pub fn owned<K: BuiltIn, Owner: BuiltIn>() -> Self {
        Self::new(|delta: &Delta<K>, _| controller_keys(delta, Owner::KIND))
    }

    /// Limits a typed watch, and the controller's view of its kind, to a selection. The other objects are then not
    /// cached on behalf of this controller.
    pub(crate) fn with_selection(self, selection: Selection) -> Self {
        assert!(self.start_typed.is_some(), "only a typed watch can have a selection");
        Self { selection: Some(selection), ..self }
    }

    /// Lets the controller start although the API server does not serve the kind or forbids its list. See
    /// [`View::has_synced`].
    pub fn optional(self) -> Self {
        Self { is_optional: true, ..self }
    }

    pub(super) fn is_typed_and_shared(&self) -> bool {
        self.start_typed.is_some() && self.selection.is_none()
    }

    pub(super) fn start(&self, reader: &Client) -> Handle {
        self.start_typed
            .map_or_else(|| Handle::metadata(reader, &self.resource), |start| start(reader, self.selection.clone()))
    }
}

#[cfg(test)]
impl Watch {
    /// The keys that a controller with these watches queues for a change.
    pub(crate) fn keys_for<K: BuiltIn>(watches: &[Self], old: Option<&K>, new: Option<&K>, view: &View) -> Vec<Key> {
        let erase = |object: &K| std::sync::Arc::new(object.clone()) as std::sync::Arc<dyn ApiObject>;
        let delta = Delta { old: old.map(erase), new: new.map(erase) };
        let of_kind = watches.iter().filter(|watch| watch.resource == Resource::of::<K>());
        of_kind.filter_map(|watch| watch.handler.as_ref()).flat_map(|handler| handler(delta.clone(), view)).collect()
    }
}

/// The keys of the object's controller before and after the change, as far as it is of this kind.
pub fn controller_keys<K: ApiObject + ?Sized>(delta: &Delta<K>, kind: &str) -> Vec<Key> {
    let mut keys: Vec<Key> = Vec::new();
    for object in delta.states() {
        if let Some(owner) = object.controller().filter(|owner| owner.kind == kind)
            && keys.iter().all(|key| key.name != *owner.name)
        {
            keys.push(Key::new(object.namespace(), owner.name.as_str()));
        }
    }
    keys
}
