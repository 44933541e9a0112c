//! The Kubernetes object model: type descriptions, codecs, defaulting, patches, server-side apply and selectors.
//!
//! An object is its JSON document ([`Object`]). A type is a row of a table instead of a struct, so custom resources
//! take the same code path as built-in ones.
//!
//! | step | call |
//! |---|---|
//! | look up a resource and its type | [`resource`], [`ResourceInfo::schema`]; [`custom::type_of`] |
//! | decode a body | [`decode`]; custom: [`codec::decode_untyped`], [`custom::coerce_metadata`], [`custom::prune`] |
//! | apply defaults | [`defaults::apply`], [`custom::default`] |
//! | convert between versions, including the storage version | [`convert`] |
//! | encode a body | [`encode_json`], [`encode_protobuf`], [`codec::encode_yaml`] |
//! | show what a version changed | [`changes`] |
//! | `kubectl get` | [`table::Table`] |
//! | `kubectl explain` | [`openapi::of_version`], [`openapi::of_custom`], [`openapi::v2`] |
//!
//! Invariant: only [`time::now`] reads the clock, and only [`cron::time_zone`] does I/O. A function that depends on the
//! time takes it as an argument.

pub mod apply;
mod cause;
pub mod changes;
pub mod codec;
pub mod continuation;
mod convert;
pub mod cron;
pub mod custom;
pub mod defaults;
mod formats;
pub mod gates;
pub mod go_format;
pub mod interrupt;
mod ip;
mod object;
pub mod openapi;
pub mod patch;
pub mod pattern;
pub mod pod_resources;
mod quantity;
pub mod quota;
mod resources;
pub mod selector;
pub mod structural;
pub mod table;
pub mod taints;
pub mod time;
pub mod types;
pub mod validate;
pub mod version;

pub use cause::Cause;
pub use codec::{DecodeError, Decoded, Encoding, Strictness, decode, encode_json, encode_protobuf};
pub use convert::convert;
pub use object::{Object, ObjectExt};
pub use quantity::{Format, Quantity, QuantityError};
pub use resources::{
    Deletion, Generation, ResourceInfo, Stored, Subresource, resource, resource_of_kind, resource_versions, resources,
};
pub use selector::{FieldSelector, LabelSelector, SelectorError};
pub use taints::{Taint, Toleration};
pub use types::{Field, List, ListKind, Map, Shape, Type, TypeRef, builtin, types};
