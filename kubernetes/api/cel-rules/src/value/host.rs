//! Values that are implemented in Rust.

use std::fmt;

use super::{Result, Val};

/// An object that is implemented in Rust, such as `authorizer`. Its fields and methods are computed on demand.
pub trait Host<'a>: fmt::Debug {
    fn type_name(&self) -> &'static str;
    fn field(&self, name: &str) -> Option<Result<'a>>;
    fn call(&self, name: &str, arguments: &[Val<'a>]) -> Option<Result<'a>>;
    /// The entries, if the object is a map. [`Host::field`] then also gives the values of keys that it lacks.
    fn map(&self) -> Option<&[(Val<'a>, Val<'a>)]> {
        None
    }
    /// The type name with which an expression has constructed the object, such as `Object.spec`.
    fn constructor(&self) -> Option<&str> {
        None
    }
    /// The runtime cost of calling a method.
    fn cost(&self, _name: &str) -> u64 {
        1
    }
}
