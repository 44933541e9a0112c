//! The objects of an informer, with their indexes and subscribers.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, LazyLock, Weak},
};

use api_types::{ApiObject, DecodeError, Decoder, Str, salvage};
use foldhash::fast::RandomState;
use parking_lot::Mutex;

use super::{
    index::{Index, IndexFunction, Slot},
    subscription::{Delta, DeltaQueue, name_of},
};
use crate::{Error, client::reflector::Store};

pub type Object = Arc<dyn ApiObject>;

/// The decoding functions of one kind.
#[derive(Clone, Copy)]
pub struct Decode {
    whole: fn(&[u8]) -> Result<Object, DecodeError>,
    salvage: fn(&[u8]) -> Result<Object, DecodeError>,
}

/// All informers share one decoder, because kinds repeat each other's values: EndpointSlices have the pods' names, uids
/// and addresses.
static DECODER: LazyLock<Mutex<Decoder>> = LazyLock::new(Mutex::default);

pub fn decode<K: ApiObject + Default>() -> Decode {
    Decode {
        whole: |json| Ok(Arc::new(DECODER.lock().decode::<K>(json)?)),
        salvage: |json| Ok(Arc::new(salvage::<K>(json)?)),
    }
}

#[derive(Default)]
pub struct State {
    /// The names and the indexes refer to an object by its slot, so that most updates change neither.
    slots: Vec<Option<Object>>,
    free_slots: Vec<Slot>,
    /// By namespace, then by name.
    names: BTreeMap<Str, BTreeMap<Str, Slot>>,
    indexes: HashMap<usize, Index, RandomState>,
    subscribers: Vec<Weak<DeltaQueue>>,
}

impl State {
    fn slot(&self, namespace: &str, name: &str) -> Option<Slot> {
        self.names.get(namespace)?.get(name).copied()
    }

    fn object(&self, slot: Slot) -> &Object {
        self.slots[slot].as_ref().expect("a slot that is referred to holds an object")
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<&Object> {
        self.slot(namespace, name).map(|slot| self.object(slot))
    }

    pub fn list(&self, namespace: &str) -> impl Iterator<Item = &Object> + use<'_> {
        let all = namespace.is_empty().then(|| self.names.values()).into_iter().flatten();
        let one = self.names.get(namespace).filter(|_| !namespace.is_empty());
        all.chain(one).flat_map(BTreeMap::values).map(|slot| self.object(*slot))
    }

    pub fn count(&self, namespace: &str) -> usize {
        if namespace.is_empty() {
            self.slots.len() - self.free_slots.len()
        } else {
            self.names.get(namespace).map_or(0, BTreeMap::len)
        }
    }

    /// Builds the index, unless one with this id exists.
    pub fn ensure_index(&mut self, id: usize, function: impl FnOnce() -> IndexFunction) {
        self.indexes.entry(id).or_insert_with(|| {
            let mut index = Index::new(function());
            for slot in self.names.values().flat_map(BTreeMap::values) {
                index.update(*slot, None, self.slots[*slot].as_ref(), &self.slots);
            }
            index
        });
    }

    pub fn indexed(&self, id: usize, value: &str) -> impl Iterator<Item = &Object> {
        self.indexes[&id].slots(value).map(|slot| self.object(slot))
    }

    pub fn count_indexed(&self, id: usize, value: &str) -> usize {
        self.indexes[&id].count(value)
    }

    /// The cached objects, and the queue of all later changes.
    pub fn subscribe(&mut self) -> (Vec<Object>, Arc<DeltaQueue>) {
        let queue = Arc::<DeltaQueue>::default();
        self.subscribers.retain(|subscriber| subscriber.strong_count() > 0);
        self.subscribers.push(Arc::downgrade(&queue));
        (self.list("").cloned().collect(), queue)
    }

    fn upsert(&mut self, new: Object) {
        let slot = match self.slot(new.namespace(), new.name()) {
            Some(slot) if self.object(slot).uid() == new.uid() => slot,
            Some(slot) => {
                // An object that was deleted and created again is reported as a watch would have reported it.
                self.delete(self.object(slot).clone());
                self.allocate(&new)
            }
            None => self.allocate(&new),
        };
        let old = self.slots[slot].replace(new.clone());
        self.indexes.values_mut().for_each(|index| index.update(slot, old.as_ref(), Some(&new), &self.slots));
        self.notify(&Delta { old, new: Some(new) });
    }

    /// Gives the object's name an empty slot.
    fn allocate(&mut self, object: &Object) -> Slot {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        let (namespace, name) = name_of(&**object);
        self.names.entry(namespace).or_default().insert(name, slot);
        slot
    }

    fn delete(&mut self, last: Object) {
        let Some(names) = self.names.get_mut(last.namespace()) else { return };
        let Some(slot) = names.remove(last.name()) else { return };
        if names.is_empty() {
            self.names.remove(last.namespace());
        }
        // The indexes have the cached state, which may differ from the last one.
        let cached = self.slots[slot].take();
        self.free_slots.push(slot);
        self.indexes.values_mut().for_each(|index| index.update(slot, cached.as_ref(), None, &self.slots));
        self.notify(&Delta { old: Some(last), new: None });
    }

    fn notify(&self, delta: &Delta<dyn ApiObject>) {
        for subscriber in self.subscribers.iter().filter_map(Weak::upgrade) {
            subscriber.push(delta.clone(), self.count(""));
        }
    }
}

/// The reflector's side of an informer.
pub struct TypedStore {
    pub state: Arc<Mutex<State>>,
    pub decode: Decode,
}

impl Store for TypedStore {
    type Item = Object;

    fn decode(&mut self, json: &[u8]) -> Result<Object, Error> {
        Ok((self.decode.whole)(json)?)
    }

    /// The last readable state, so that what runs by it keeps running. Without one, the fields that can be read.
    fn stand_in(&mut self, json: &[u8]) -> Option<(Object, String)> {
        let part = (self.decode.salvage)(json).ok()?;
        let version = part.resource_version().to_owned();
        let cached = self.state.lock().get(part.namespace(), part.name()).cloned();
        Some((cached.filter(|old| old.uid() == part.uid() && !old.is_unreadable()).unwrap_or(part), version))
    }

    /// Returns the cached object if it is unchanged, so that a relist does not hold all objects twice.
    fn decode_listed(&mut self, json: &[u8]) -> Result<Object, Error> {
        let item = self.decode(json)?;
        let cached = self.state.lock().get(item.namespace(), item.name()).cloned();
        // The content is compared too, because a restored store gives the same revisions to other writes.
        let is_unchanged = |old: &Object| {
            old.resource_version() == item.resource_version() && old.to_json_bytes() == item.to_json_bytes()
        };
        Ok(cached.filter(is_unchanged).unwrap_or(item))
    }

    fn resource_version(item: &Object) -> &str {
        item.resource_version()
    }

    fn replace(&mut self, items: Vec<Object>) {
        let mut state = self.state.lock();
        let mut gone: BTreeMap<_, _> = state.list("").map(|object| (name_of(&**object), object.clone())).collect();
        for item in items {
            if !gone.remove(&name_of(&*item)).is_some_and(|old| Arc::ptr_eq(&old, &item)) {
                state.upsert(item);
            }
        }
        gone.into_values().for_each(|object| state.delete(object));
    }

    fn upsert(&mut self, item: Object) {
        self.state.lock().upsert(item);
    }

    fn delete(&mut self, last: Object) {
        self.state.lock().delete(last);
    }
}
