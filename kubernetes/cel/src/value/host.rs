//! Values that are implemented in Rust.

use std::fmt;

use super::{Result, Val};

/// An object that is implemented in Rust, such as `authorizer`. Its fields and methods are computed on demand.
pub trait Host<'a>: fmt::Debug {
    fn type_name(&self) -> &'static str;
    fn field(&self, name: &str) -> Option<Result<'a>>;
    fn call(&self, name: &str, arguments: &[Val<'a>]) -> Option<Result<'a>>;
    /// The runtime cost of calling a method.
    fn cost(&self, _name: &str) -> u64 {
        1
    }
}
