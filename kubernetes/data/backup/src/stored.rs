//! The objects in the store, and the one that identifies the cluster.

use anyhow::Context as _;
use schema::{Encoding, Object, ObjectExt as _, ResourceInfo, Strictness};

/// The object whose uid identifies the cluster.
pub const CLUSTER_KEY: &str = "/registry/namespaces/kube-system";

pub fn uid(stored: &[u8]) -> Option<String> {
    Some(decode(stored).ok()?.uid().to_owned())
}

/// Decodes a value of the store that is not encrypted. kube-apiserver writes protobuf.
pub fn decode(stored: &[u8]) -> anyhow::Result<Object> {
    let Some(head) = schema::codec::protobuf_kind(stored) else {
        return schema::codec::parse_json(stored).filter(Object::is_object).context("the value is not an object");
    };
    let info = built_in(&head).context("the value is of an unknown kind")?;
    Ok(schema::decode(stored, &info.schema, Encoding::Protobuf, Strictness::Ignore)?.object)
}

/// The group and the version of an object or an owner reference.
pub fn group_version(typed: &Object) -> (&str, &str) {
    let api_version = typed.text("/apiVersion");
    api_version.split_once('/').unwrap_or(("", api_version))
}

pub fn built_in(typed: &Object) -> Option<&'static ResourceInfo> {
    let (group, version) = group_version(typed);
    schema::resource_of_kind(group, version, typed.text("/kind"))
}
