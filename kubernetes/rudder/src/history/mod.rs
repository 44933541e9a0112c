//! The past of objects: `rudder history` and `rudder undelete`.
//!
//! | module | job |
//! |---|---|
//! | [`show`], [`undelete`] | the commands |
//! | [`archive`] | the same versions for `rudder console --backups` |
//! | [`kinds`] | from `KIND/NAME` to a key of the store |
//! | [`past`] | versions and former states, from the store and the backups |

mod archive;
mod kinds;
mod past;
mod show;
mod undelete;

use anyhow::Context as _;
use schema::{Encoding, Object, ObjectExt as _, Strictness};

pub use self::{
    archive::Backups,
    past::Options as SourceOptions,
    show::{Options as ShowOptions, run as show},
    undelete::{Options as UndeleteOptions, run as undelete},
};

/// The object whose uid identifies the cluster.
pub const CLUSTER_KEY: &str = "/registry/namespaces/kube-system";

pub fn uid(stored: &[u8]) -> Option<String> {
    Some(decode(stored).ok()?.uid().to_owned())
}

/// Decodes a value of the store that is not encrypted. kube-apiserver writes protobuf.
fn decode(stored: &[u8]) -> anyhow::Result<Object> {
    let Some(head) = schema::codec::protobuf_kind(stored) else {
        return schema::codec::parse_json(stored).filter(Object::is_object).context("the value is not an object");
    };
    let info = kinds::built_in(&head).context("the value is of an unknown kind")?;
    Ok(schema::decode(stored, &info.schema, Encoding::Protobuf, Strictness::Ignore)?.object)
}
