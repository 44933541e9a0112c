//! The types that fields are made of.

mod address;
mod list;
mod map;
mod opaque;
mod quantity;
mod shared;
mod string;
mod time;

pub use self::time::{MicroTime, Time};
pub use address::{Cidr, Ip};
pub use list::List;
pub use map::Map;
pub use opaque::{Bytes, RawJson};
pub use quantity::{IntOrString, Quantity};
pub use shared::Shared;
pub use string::Str;
