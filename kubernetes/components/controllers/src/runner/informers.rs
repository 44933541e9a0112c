//! The shared informers that one controller reads.

use std::any::Any;

use api_client::{Client, Informer, Resource, Selection};
use api_types::{ApiObject, BuiltIn};

/// The set is fixed when the controller starts, so lookups take no lock.
#[derive(Default)]
pub struct Informers(Vec<Handle>);

pub struct Handle {
    resource: Resource,
    erased: Informer<dyn ApiObject>,
    /// An `Informer<K>`, unless the controller watches only metadata.
    typed: Option<Box<dyn Any + Send + Sync>>,
}

impl Handle {
    /// The informer of a selection is not shared.
    pub fn typed<K: BuiltIn>(reader: &Client, selection: Option<Selection>) -> Self {
        let informer = match selection {
            Some(selection) => Informer::<K>::start(reader.clone(), selection),
            None => reader.informer::<K>(),
        };
        Self { resource: Resource::of::<K>(), erased: informer.erase(), typed: Some(Box::new(informer)) }
    }

    pub fn metadata(reader: &Client, resource: &Resource) -> Self {
        Self { resource: resource.clone(), erased: reader.metadata_informer(resource), typed: None }
    }
}

impl FromIterator<Handle> for Informers {
    fn from_iter<I: IntoIterator<Item = Handle>>(handles: I) -> Self {
        Self(handles.into_iter().collect())
    }
}

impl Informers {
    pub fn typed<K: BuiltIn>(&self) -> Option<&Informer<K>> {
        self.0.iter().find_map(|handle| handle.typed.as_ref()?.downcast_ref())
    }

    pub fn erased(&self, resource: &Resource) -> Option<&Informer<dyn ApiObject>> {
        self.0.iter().find(|handle| handle.resource == *resource).map(|handle| &handle.erased)
    }

    /// In the order of the controller's watches.
    pub fn iter(&self) -> impl Iterator<Item = &Informer<dyn ApiObject>> {
        self.0.iter().map(|handle| &handle.erased)
    }
}
