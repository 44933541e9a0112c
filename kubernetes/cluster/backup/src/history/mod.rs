//! The past of objects: `rudder history` and `rudder undelete`.
//!
//! | module | job |
//! |---|---|
//! | [`show`], [`undelete`] | the commands |
//! | [`archive`] | the same versions for `rudder console --backups` |
//! | [`kinds`] | from `KIND/NAME` to a key of the store |
//! | [`past`] | versions and former states, from the store and the backups |
//! | [`versions`] | one list of a key's versions across series and restores |
//! | [`volumes`] | the trash and the removers of volumes, also for `rudder restore` |

pub mod archive;
pub(crate) mod kinds;
pub mod past;
pub mod show;
pub mod undelete;
mod versions;
pub(crate) mod volumes;

use anyhow::Context as _;
use schema::{Encoding, Object, ObjectExt as _, Strictness};

/// The object whose uid identifies the cluster.
pub(crate) const CLUSTER_KEY: &str = "/registry/namespaces/kube-system";

pub(crate) fn uid(stored: &[u8]) -> Option<String> {
    Some(decode(stored).ok()?.uid().to_owned())
}

/// Decodes a value of the store that is not encrypted. kube-apiserver writes protobuf.
pub(crate) fn decode(stored: &[u8]) -> anyhow::Result<Object> {
    let Some(head) = schema::codec::protobuf_kind(stored) else {
        return schema::codec::parse_json(stored).filter(Object::is_object).context("the value is not an object");
    };
    let info = kinds::built_in(&head).context("the value is of an unknown kind")?;
    Ok(schema::decode(stored, &info.schema, Encoding::Protobuf, Strictness::Ignore)?.object)
}
