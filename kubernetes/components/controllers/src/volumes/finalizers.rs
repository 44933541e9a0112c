//! Adds and removes finalizers with an update, which conflicts if the object has changed since it was cached.

use api_types::BuiltIn;

use crate::runner::Write;

pub fn add<K: BuiltIn>(object: &K, finalizer: &str) -> Write {
    let mut object = without(object, finalizer);
    object.metadata_mut().finalizers.push(finalizer.into());
    Write::update(object)
}

pub fn remove<K: BuiltIn>(object: &K, finalizer: &str) -> Write {
    Write::update(without(object, finalizer))
}

fn without<K: BuiltIn>(object: &K, finalizer: &str) -> K {
    let mut object = object.clone();
    object.metadata_mut().finalizers.retain(|own| own != finalizer);
    object
}
