//! The Ingresses of our classes, and which of them have changed.

use std::{collections::BTreeMap, sync::Arc};

use api_client::{Client, Informer, Key, Subscription};
use api_types::{
    ApiObject as _,
    networking::{Ingress, IngressClass},
};

use super::Watched;
use crate::plan::{ingress::class, parts};

pub struct Ingresses {
    /// It may be ahead of `ours`.
    pub all: Informer<Ingress>,
    deltas: Subscription<Ingress>,
    pub classes: Watched<IngressClass>,
    pub ours: parts::Ingresses,
    /// See [`super::Changes::ingresses`].
    changes: BTreeMap<Key, bool>,
}

impl Ingresses {
    pub async fn new(client: &Client) -> Self {
        let all = client.informer::<Ingress>();
        let (_, classes) = tokio::join!(all.synced(), Watched::new(client.informer()));
        let deltas = all.subscribe();
        let mut ingresses = Self { all, deltas, classes, ours: BTreeMap::new(), changes: BTreeMap::new() };
        ingresses.catch_up();
        ingresses
    }

    /// Whether the Ingress has one of the classes that are ours now.
    pub fn is_ours(&self, ingress: &Ingress) -> bool {
        class::selects(&self.classes.cache.list(""), ingress)
    }

    /// See [`super::Objects::changed`].
    pub(super) async fn changed(&mut self, includes_status: bool) {
        loop {
            let mut matters = tokio::select! {
                delta = self.deltas.recv() => self.set(delta.key(), delta.new),
                () = self.classes.changed() => {
                    for ingress in self.all.list("") {
                        self.set(Key::from_object(&*ingress), Some(ingress));
                    }
                    // The settings depend on the built-in class.
                    true
                }
            };
            matters |= self.catch_up();
            if matters || includes_status {
                return;
            }
        }
    }

    pub(super) fn take_changes(&mut self) -> BTreeMap<Key, bool> {
        self.catch_up();
        std::mem::take(&mut self.changes)
    }

    /// Makes `ours` a state that the cache has had. Returns whether a plan may change.
    fn catch_up(&mut self) -> bool {
        let mut matters = false;
        loop {
            // A relist queues its deltas one by one while it locks the cache, and half of them may leave a path
            // without the Ingress that restricts it. Reading the cache waits for the rest.
            drop(self.all.get("", ""));
            let Some(delta) = self.deltas.try_recv() else { return matters };
            matters |= self.set(delta.key(), delta.new);
        }
    }

    /// Returns whether a plan may change.
    pub(super) fn set(&mut self, key: Key, new: Option<Arc<Ingress>>) -> bool {
        let new = new.filter(|ingress| self.is_ours(ingress));
        let old = match &new {
            Some(new) => self.ours.insert(key.clone(), new.clone()),
            None => self.ours.remove(&key),
        };
        let matters = match (old, new) {
            (None, None) => return false,
            (Some(old), Some(new)) => !are_planned_alike(&old, &new),
            _ => true,
        };
        *self.changes.entry(key).or_default() |= matters;
        matters
    }
}

fn are_planned_alike(one: &Ingress, other: &Ingress) -> bool {
    one.uid() == other.uid()
        && one.spec == other.spec
        && one.metadata.annotations == other.metadata.annotations
        && one.labels() == other.labels()
        && one.is_unreadable() == other.is_unreadable()
}
