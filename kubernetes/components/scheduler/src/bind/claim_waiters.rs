//! Wakes the binding cycles that wait for a PersistentVolumeClaim when that claim changes, and no others.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use api_client::Delta;
use api_types::core::PersistentVolumeClaim;
use tokio::sync::Notify;

use crate::{
    cache::{VolumeBindings, is_bound},
    framework::ObjectKey,
};

#[derive(Default)]
pub struct ClaimWaiters(HashMap<ObjectKey, Vec<Weak<Notify>>>);

impl ClaimWaiters {
    /// The result is notified at each change of one of the claims, until that claim is bound or gone.
    pub fn register(&mut self, bindings: &VolumeBindings) -> Arc<Notify> {
        let references = bindings.static_bindings.iter().filter_map(|volume| volume.spec.claim_ref.as_ref());
        let keys = references.map(|own| ObjectKey { namespace: own.namespace.clone(), name: own.name.clone() });
        let changed = Arc::new(Notify::new());
        for key in keys.chain(bindings.dynamic_provisions.iter().map(|claim| ObjectKey::of(&**claim))) {
            let waiters = self.0.entry(key).or_default();
            waiters.retain(|waiter| waiter.strong_count() > 0);
            waiters.push(Arc::downgrade(&changed));
        }
        changed
    }

    pub fn notify(&mut self, delta: &Delta<PersistentVolumeClaim>) {
        let key = ObjectKey::of(&**delta.object());
        self.0.get(&key).into_iter().flatten().filter_map(Weak::upgrade).for_each(|waiter| waiter.notify_one());
        if delta.new.as_deref().is_none_or(is_bound) {
            self.0.remove(&key);
        }
    }
}
