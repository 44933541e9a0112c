//! One index of an informer: the objects for each value that a function returns.

use std::collections::{BTreeMap, HashMap};

use api_types::Str;
use foldhash::fast::RandomState;

use super::{
    store::Object,
    subscription::{NamespacedName, name_of},
};

pub type IndexFunction = Box<dyn Fn(&Object) -> Vec<Str> + Send>;
/// Where the informer keeps an object. It stays the same until the object is deleted.
pub type Slot = usize;

/// A longer bucket becomes a map, in which a change moves no entries and reads no other object.
const FEW_MAX: usize = 128;

pub struct Index {
    function: IndexFunction,
    buckets: HashMap<Str, Bucket, RandomState>,
}

/// The objects with one index value, by namespace and name. Most values, such as addresses, nodes and owners, have one
/// or a few, and a map takes about 50 bytes for each.
enum Bucket {
    One(Slot),
    Few(Vec<Slot>),
    Many(BTreeMap<NamespacedName, Slot>),
}

impl Index {
    pub fn new(function: IndexFunction) -> Self {
        Self { function, buckets: HashMap::default() }
    }

    /// Records a change of the object in `slot`. `objects` are all of the informer's, by slot.
    pub fn update(&mut self, slot: Slot, old: Option<&Object>, new: Option<&Object>, objects: &[Option<Object>]) {
        let [mut old_values, mut new_values] = [old, new].map(|object| object.map(&self.function).unwrap_or_default());
        let Some(object) = new.or(old).filter(|_| old_values != new_values) else { return };
        let name = name_of(&**object);
        // An object may have 100,000 values, such as labels, and all readers of the informer wait meanwhile.
        old_values.sort_unstable();
        new_values.sort_unstable();
        for value in old_values.iter().filter(|value| new_values.binary_search(value).is_err()) {
            if self.buckets.get_mut(value).is_some_and(|bucket| bucket.remove(&name, slot)) {
                self.buckets.remove(value);
            }
        }
        for value in new_values.into_iter().filter(|value| old_values.binary_search(value).is_err()) {
            let insert = |bucket: &mut Bucket| bucket.insert(name.clone(), slot, objects);
            self.buckets.entry(value).and_modify(insert).or_insert(Bucket::One(slot));
        }
    }

    /// Ordered by namespace and name.
    pub fn slots(&self, value: &str) -> impl Iterator<Item = Slot> {
        let (few, many): (&[Slot], _) = match self.buckets.get(value) {
            Some(Bucket::One(only)) => (std::slice::from_ref(only), None),
            Some(Bucket::Few(slots)) => (slots, None),
            Some(Bucket::Many(slots)) => (&[], Some(slots.values())),
            None => (&[], None),
        };
        few.iter().chain(many.into_iter().flatten()).copied()
    }

    pub fn count(&self, value: &str) -> usize {
        match self.buckets.get(value) {
            Some(Bucket::One(_)) => 1,
            Some(Bucket::Few(slots)) => slots.len(),
            Some(Bucket::Many(slots)) => slots.len(),
            None => 0,
        }
    }
}

impl Bucket {
    fn insert(&mut self, name: NamespacedName, slot: Slot, objects: &[Option<Object>]) {
        let object = |slot: &Slot| objects[*slot].as_deref().expect("a slot in an index holds an object");
        match self {
            Self::One(only) if *only == slot => {}
            Self::One(only) => {
                *self = Self::Few(vec![*only]);
                self.insert(name, slot, objects);
            }
            Self::Few(slots) if slots.len() < FEW_MAX => {
                let compare = |other: &Slot| {
                    let other = object(other).metadata();
                    (&other.namespace, &other.name).cmp(&(&name.0, &name.1))
                };
                if let Err(at) = slots.binary_search_by(compare) {
                    slots.insert(at, slot);
                }
            }
            Self::Few(slots) => {
                let named = slots.iter().map(|slot| (name_of(object(slot)), *slot));
                *self = Self::Many(named.chain([(name, slot)]).collect());
            }
            Self::Many(slots) => drop(slots.insert(name, slot)),
        }
    }

    /// Removes the object, and returns whether the bucket must be dropped.
    fn remove(&mut self, name: &NamespacedName, slot: Slot) -> bool {
        match self {
            Self::One(only) => *only == slot,
            Self::Few(slots) => {
                slots.retain(|other| *other != slot);
                slots.is_empty()
            }
            Self::Many(slots) => {
                slots.remove(name);
                slots.is_empty()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_types::core::ConfigMap;

    use super::*;

    #[test]
    fn a_bucket_of_any_size_is_ordered_by_name() {
        for count in [1, 2, 30, FEW_MAX - 1, FEW_MAX, FEW_MAX + 1, 3 * FEW_MAX] {
            // An object may have the same value twice.
            let mut index = Index::new(Box::new(|_| vec!["value".into(), "value".into()]));
            let mut objects = Vec::new();
            let mut expected = BTreeMap::new();
            for slot in 0..count {
                let mut map = ConfigMap::default();
                map.metadata.namespace = (slot % 3).to_string().as_str().into();
                map.metadata.name = (slot * 7919 % 1000).to_string().as_str().into();
                expected.insert(name_of(&map), slot);
                objects.push(Some(Arc::new(map) as Object));
                index.update(slot, None, objects[slot].as_ref(), &objects);
            }
            for slot in 0..count {
                assert!(index.slots("value").eq(expected.values().copied()), "{count} objects, {slot} removed");
                assert_eq!(index.count("value"), count - slot);
                let old = objects[slot].take();
                index.update(slot, old.as_ref(), None, &objects);
                expected.retain(|_, other| *other != slot);
            }
            assert!(index.buckets.is_empty());
        }
    }

    #[test]
    fn one_of_very_many_values_changes() {
        let values = |object: &Object| -> Vec<Str> {
            let own = Str::from(object.resource_version());
            (0..100_000).map(|number| Str::from(number.to_string())).chain([own]).collect()
        };
        let mut index = Index::new(Box::new(values));
        let [old, new] = ["old", "new"].map(|version| {
            let mut map = ConfigMap::default();
            map.metadata.resource_version = version.into();
            Some(Arc::new(map) as Object)
        });
        index.update(0, None, old.as_ref(), std::slice::from_ref(&old));
        index.update(0, old.as_ref(), new.as_ref(), std::slice::from_ref(&new));
        assert_eq!(["old", "new", "0", "99999"].map(|value| index.count(value)), [0, 1, 1, 1]);
    }
}
