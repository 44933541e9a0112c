//! Custom resources: the catalog entries, schemas and conversion of the kinds that CRDs add at run time.

mod conversion;
mod pruning;
pub mod resource;

pub use conversion::Conversion;
pub use pruning::{Schemas, fit};
pub use resource::{Custom, Scale, stored_version};
