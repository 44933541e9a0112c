//! Custom resources: the catalog entries, schemas and conversion of the kinds that CRDs add at run time.

mod conversion;
mod definition;
mod pruning;
pub mod resource;

pub use conversion::Conversion;
pub use definition::Definition;
pub use pruning::{Schemas, fit};
pub use resource::{Custom, Scale, stored_version};
