//! Lists.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use crate::{
    DecodeError, Json,
    value::json::{Reader, Writer},
};

/// A `Vec` that objects may share. Mutable access copies it first if it is shared.
///
/// Like a nil and an empty slice in Go, an absent and an empty list are equal, but are encoded as `null` and `[]`.
#[derive(Clone)]
pub struct List<T>(Option<Arc<Vec<T>>>);

impl<T> List<T> {
    pub const fn new() -> Self {
        Self(None)
    }

    /// Whether both are the same allocation, which is cheaper to check than equality.
    pub fn ptr_eq(&self, other: &Self) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }
}

impl<T> Default for List<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: 'static> Deref for List<T> {
    type Target = Vec<T>;

    fn deref(&self) -> &Vec<T> {
        self.0.as_deref().unwrap_or(const { &Vec::new() })
    }
}

impl<T: Clone + 'static> DerefMut for List<T> {
    fn deref_mut(&mut self) -> &mut Vec<T> {
        Arc::make_mut(self.0.get_or_insert_default())
    }
}

impl<T: PartialEq + 'static> PartialEq for List<T> {
    fn eq(&self, other: &Self) -> bool {
        self.ptr_eq(other) || **self == **other
    }
}

impl<T: Eq + 'static> Eq for List<T> {}

impl<T: fmt::Debug + 'static> fmt::Debug for List<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl<T> From<Vec<T>> for List<T> {
    fn from(items: Vec<T>) -> Self {
        Self(Some(Arc::new(items)))
    }
}

impl<T, const N: usize> From<[T; N]> for List<T> {
    fn from(items: [T; N]) -> Self {
        Vec::from(items).into()
    }
}

impl<T> FromIterator<T> for List<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Vec::from_iter(items).into()
    }
}

impl<'a, T: 'static> IntoIterator for &'a List<T> {
    type Item = &'a T;
    type IntoIter = std::slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, T: Clone + 'static> IntoIterator for &'a mut List<T> {
    type Item = &'a mut T;
    type IntoIter = std::slice::IterMut<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

impl<T: PartialEq + Send + Sync + 'static> List<T> {
    /// Shares `items`, which were read from `start` to the reader's position.
    pub(super) fn shared(mut items: Vec<T>, start: usize, reader: &mut Reader<'_, '_>) -> Self {
        items.shrink_to_fit();
        Self(Some(reader.share(start, items)))
    }

    pub(super) fn is_absent(&self) -> bool {
        self.0.is_none()
    }
}

impl<T: Json + Default + PartialEq + Send + Sync + 'static> Json for List<T> {
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
        // Many lists have one item, and then need no second allocation.
        let start = reader.start()?;
        let mut items = Vec::with_capacity(1);
        reader.array(&mut |reader| {
            let mut item = T::default();
            reader.value(&mut item).map(|()| items.push(item))
        })?;
        *self = Self::shared(items, start, reader);
        Ok(())
    }

    fn write(&self, writer: &mut Writer) {
        if self.is_absent() {
            return writer.raw("null");
        }
        writer.raw("[");
        for item in self {
            writer.separate();
            item.write(writer);
        }
        writer.raw("]");
    }

    fn is_zero_value(&self) -> bool {
        self.is_empty()
    }
}
