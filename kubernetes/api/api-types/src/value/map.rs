//! Maps with string keys.

use std::fmt;

use schema::LabelSelector;

use crate::{
    DecodeError, Json, List, Quantity, Str,
    value::json::{Reader, Writer},
};

/// A map that is sorted by key, and that objects may share. A change copies it first if it is shared.
#[derive(Clone, PartialEq, Eq)]
pub struct Map<V: 'static>(List<(Str, V)>);

type Iter<'a, V> = std::iter::Map<std::slice::Iter<'a, (Str, V)>, fn(&'a (Str, V)) -> (&'a Str, &'a V)>;

impl<V> Map<V> {
    pub const fn new() -> Self {
        Self(List::new())
    }

    fn position(&self, key: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(own, _)| own.as_str().cmp(key))
    }

    pub fn get(&self, key: &str) -> Option<&V> {
        self.position(key).ok().map(|at| &self.0[at].1)
    }

    pub fn contains_key(&self, key: &str) -> bool {
        self.position(key).is_ok()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> Iter<'_, V> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    pub fn keys(&self) -> impl Iterator<Item = &Str> {
        self.0.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }
}

impl<V: Clone> Map<V> {
    /// Returns the previous value.
    pub fn insert(&mut self, key: impl Into<Str>, value: impl Into<V>) -> Option<V> {
        let key = key.into();
        let value = value.into();
        match self.position(&key) {
            Ok(at) => Some(std::mem::replace(&mut self.0[at].1, value)),
            Err(at) => {
                self.0.insert(at, (key, value));
                None
            }
        }
    }

    pub fn remove(&mut self, key: &str) -> Option<V> {
        self.position(key).ok().map(|at| self.0.remove(at).1)
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&Str, &V) -> bool) {
        self.0.retain(|(key, value)| keep(key, value));
    }
}

impl Map<Str> {
    pub fn get_str(&self, key: &str) -> Option<&str> {
        self.get(key).map(Str::as_str)
    }

    /// Whether these labels satisfy the selector.
    pub fn matches(&self, selector: &LabelSelector) -> bool {
        selector.matches_by(|key| self.get_str(key))
    }

    /// Whether these labels have every entry of `selector`, as in a Service's selector or a `nodeSelector`.
    pub fn contains_all(&self, selector: &Self) -> bool {
        selector.iter().all(|(key, value)| self.get(key) == Some(value))
    }
}

impl Map<Quantity> {
    /// The quantity of a resource, zero if it is absent.
    pub fn amount(&self, resource: &str) -> schema::Quantity {
        self.get(resource).map_or(schema::Quantity::ZERO, |quantity| **quantity)
    }
}

impl<V> Default for Map<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V: fmt::Debug> fmt::Debug for Map<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<'a, V> IntoIterator for &'a Map<V> {
    type Item = (&'a Str, &'a V);
    type IntoIter = Iter<'a, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Into<Str>, W: Into<V>, V: Clone> Extend<(K, W)> for Map<V> {
    fn extend<I: IntoIterator<Item = (K, W)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Into<Str>, W: Into<V>, V: Clone> FromIterator<(K, W)> for Map<V> {
    fn from_iter<I: IntoIterator<Item = (K, W)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Into<Str>, W: Into<V>, V: Clone, const N: usize> From<[(K, W); N]> for Map<V> {
    fn from(entries: [(K, W); N]) -> Self {
        entries.into_iter().collect()
    }
}

impl<V: Json + Default + PartialEq + Send + Sync> Json for Map<V> {
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
        let start = reader.start()?;
        let mut entries = Vec::<(Str, V)>::new();
        reader.object(&mut |reader, key| {
            let mut value = V::default();
            reader.value(&mut value)?;
            // Servers send the keys in order, so this appends.
            match entries.binary_search_by(|(own, _)| own.cmp(key)) {
                Ok(at) => entries[at].1 = value,
                Err(at) => entries.insert(at, (key.clone(), value)),
            }
            Ok(())
        })?;
        self.0 = List::shared(entries, start, reader);
        Ok(())
    }

    fn write(&self, writer: &mut Writer) {
        if self.0.is_absent() {
            return writer.raw("null");
        }
        writer.raw("{");
        for (key, value) in self {
            writer.key(key);
            value.write(writer);
        }
        writer.raw("}");
    }

    fn is_zero_value(&self) -> bool {
        self.is_empty()
    }
}
