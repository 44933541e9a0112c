//! The objects of an informer, with their indexes and subscribers.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, LazyLock, Weak},
};

use api_types::{ApiObject, DecodeError, Decoder, Str};
use foldhash::fast::RandomState;
use parking_lot::Mutex;

use super::subscription::{Delta, DeltaQueue, NamespacedName, name_of};
use crate::{Error, client::reflector::Store};

type Object = Arc<dyn ApiObject>;
type IndexFunction = Box<dyn Fn(&Object) -> Vec<Str> + Send>;
pub type Decode = fn(&[u8]) -> Result<Object, DecodeError>;

/// All informers share one decoder, because kinds repeat each other's values: EndpointSlices have the pods' names, uids
/// and addresses.
static DECODER: LazyLock<Mutex<Decoder>> = LazyLock::new(Mutex::default);

pub fn decode<K: ApiObject + Default>(json: &[u8]) -> Result<Object, DecodeError> {
    Ok(Arc::new(DECODER.lock().decode::<K>(json)?))
}

#[derive(Default)]
pub struct State {
    /// By namespace, then by name.
    objects: BTreeMap<Str, BTreeMap<Str, Object>>,
    count: usize,
    indexes: HashMap<usize, Index, RandomState>,
    subscribers: Vec<Weak<DeltaQueue>>,
}

struct Index {
    function: IndexFunction,
    objects: HashMap<Str, Bucket, RandomState>,
}

/// The objects with one index value. Most values, such as addresses, have one, and a map's first node takes 360 bytes.
enum Bucket {
    One(Object),
    Many(BTreeMap<NamespacedName, Object>),
}

impl Bucket {
    fn insert(&mut self, new: &Object) {
        match self {
            Self::One(only) if name_of(&**only) == name_of(&**new) => *only = new.clone(),
            Self::One(only) => *self = Self::Many([&*only, new].map(|one| (name_of(&**one), one.clone())).into()),
            Self::Many(objects) => drop(objects.insert(name_of(&**new), new.clone())),
        }
    }

    /// Removes the object, and returns whether the bucket must be dropped.
    fn remove(&mut self, old: &Object) -> bool {
        match self {
            Self::One(only) => name_of(&**only) == name_of(&**old),
            Self::Many(objects) => {
                objects.remove(&name_of(&**old));
                objects.is_empty()
            }
        }
    }

    fn iter(&self) -> impl Iterator<Item = &Object> {
        let (one, many) = match self {
            Self::One(only) => (Some(only), None),
            Self::Many(objects) => (None, Some(objects.values())),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }
}

impl Index {
    fn update(&mut self, old: Option<&Object>, new: Option<&Object>) {
        let values = new.map(&self.function).unwrap_or_default();
        if let Some(old) = old {
            for value in (self.function)(old).iter().filter(|value| !values.contains(value)) {
                if self.objects.get_mut(value).is_some_and(|bucket| bucket.remove(old)) {
                    self.objects.remove(value);
                }
            }
        }
        if let Some(new) = new {
            for value in values {
                self.objects
                    .entry(value)
                    .and_modify(|bucket| bucket.insert(new))
                    .or_insert_with(|| Bucket::One(new.clone()));
            }
        }
    }
}

impl State {
    pub fn get(&self, namespace: &str, name: &str) -> Option<&Object> {
        self.objects.get(namespace)?.get(name)
    }

    pub fn list(&self, namespace: &str) -> Box<dyn Iterator<Item = &Object> + '_> {
        if namespace.is_empty() {
            Box::new(self.objects.values().flat_map(BTreeMap::values))
        } else {
            Box::new(self.objects.get(namespace).into_iter().flat_map(BTreeMap::values))
        }
    }

    pub fn has_index(&self, id: usize) -> bool {
        self.indexes.contains_key(&id)
    }

    pub fn add_index(&mut self, id: usize, function: IndexFunction) {
        let mut index = Index { function, objects: HashMap::default() };
        self.list("").for_each(|object| index.update(None, Some(object)));
        self.indexes.insert(id, index);
    }

    pub fn indexed(&self, id: usize, value: &str) -> impl Iterator<Item = &Object> {
        self.indexes.get(&id).and_then(|index| index.objects.get(value)).into_iter().flat_map(Bucket::iter)
    }

    pub fn subscribe(&mut self) -> Arc<DeltaQueue> {
        let queue = Arc::<DeltaQueue>::default();
        for object in self.list("") {
            queue.push(Delta { old: None, new: Some(object.clone()) }, self.count);
        }
        self.subscribers.retain(|subscriber| subscriber.strong_count() > 0);
        self.subscribers.push(Arc::downgrade(&queue));
        queue
    }

    fn upsert(&mut self, new: Object) {
        // An object that was deleted and created again is reported as a watch would have reported it.
        if let Some(old) = self.get(new.namespace(), new.name()).filter(|old| old.uid() != new.uid()) {
            self.delete(old.clone());
        }
        let (namespace, name) = name_of(&*new);
        let old = self.objects.entry(namespace).or_default().insert(name, new.clone());
        self.count += usize::from(old.is_none());
        self.indexes.values_mut().for_each(|index| index.update(old.as_ref(), Some(&new)));
        self.notify(&Delta { old, new: Some(new) });
    }

    fn delete(&mut self, last: Object) {
        let Some(objects) = self.objects.get_mut(last.namespace()) else { return };
        let Some(cached) = objects.remove(last.name()) else { return };
        if objects.is_empty() {
            self.objects.remove(last.namespace());
        }
        self.count -= 1;
        // The indexes have the cached state, which may differ from the last one.
        self.indexes.values_mut().for_each(|index| index.update(Some(&cached), None));
        self.notify(&Delta { old: Some(last), new: None });
    }

    fn notify(&self, delta: &Delta<dyn ApiObject>) {
        for subscriber in self.subscribers.iter().filter_map(Weak::upgrade) {
            subscriber.push(delta.clone(), self.count);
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
        Ok((self.decode)(json)?)
    }

    fn resource_version(item: &Object) -> &str {
        item.resource_version()
    }

    fn replace(&mut self, items: Vec<Object>) {
        let mut state = self.state.lock();
        let mut gone: BTreeMap<_, _> = state.list("").map(|object| (name_of(&**object), object.clone())).collect();
        for item in items {
            // The content is compared too, because a restored store gives the same revisions to other writes.
            let is_unchanged = gone.remove(&name_of(&*item)).is_some_and(|old| {
                old.resource_version() == item.resource_version() && old.to_json_bytes() == item.to_json_bytes()
            });
            if !is_unchanged {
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
