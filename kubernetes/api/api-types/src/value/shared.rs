//! Optional structs.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use crate::{
    DecodeError, Json,
    value::json::{Reader, Writer},
};

/// A struct that objects may share. Mutable access copies it first if it is shared.
#[derive(Clone, Default)]
pub struct Shared<T>(Arc<T>);

impl<T> From<T> for Shared<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}

impl<T: fmt::Debug> fmt::Debug for Shared<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T: Json + Default + Eq + Send + Sync + 'static> Json for Shared<T> {
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
        let start = reader.start()?;
        let mut value = T::default();
        value.read(reader)?;
        self.0 = reader.share(start, value);
        Ok(())
    }

    fn write(&self, writer: &mut Writer) {
        self.0.write(writer);
    }

    fn is_zero_value(&self) -> bool {
        self.0.is_zero_value()
    }
}

/// With the bound `Eq`, `Arc` compares the pointers first.
impl<T: Eq> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<T: Eq> Eq for Shared<T> {}
