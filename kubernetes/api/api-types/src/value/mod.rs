//! The types that fields are made of, and the JSON codec. Each type implements the codec's trait, and the codec
//! keeps unknown fields in these types.

mod address;
pub(crate) mod json;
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
