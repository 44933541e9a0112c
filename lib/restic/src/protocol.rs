//! The messages on the socket that is the worker's standard input.
//!
//! A frame is the lengths of its header and body as two big-endian `u32`, the header in JSON, and the body, which is the
//! content of a file or a listing.

use std::{ffi::OsString, io, ops::Range, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    error::Error,
    storage::{FileKind, Id, MAX_FILE_BYTES},
    types::{MasterKey, OnDamage},
};

#[derive(Serialize, Deserialize)]
pub enum Command {
    Create { password: String },
    Unlock { password: String },
    Open { key: MasterKey, operation: Operation },
    // These three follow `Operation::Backup`.
    Compare,
    Capture { limit: Duration },
    Finish { is_captured: bool, tags: Vec<String> },
}

#[derive(Serialize, Deserialize)]
pub enum Operation {
    Id,
    SetPassword {
        password: String,
    },
    AddPassword {
        password: String,
    },
    Snapshots,
    Prune {
        forget: Vec<Id>,
        delay: Duration,
    },
    RemoveUnindexed {
        packs: Vec<Id>,
    },
    Check {
        read_data: bool,
    },
    CheckSnapshot {
        snapshot: Id,
    },
    Restore {
        snapshot: Id,
        directory: OsString,
        on_damage: OnDamage,
    },
    Backup {
        directory: OsString,
        subdirectory: Option<String>,
        staging: OsString,
        tags: Vec<String>,
        parent: Option<Id>,
    },
}

/// A call of the storage.
#[derive(Serialize, Deserialize)]
pub enum Request {
    List(FileKind),
    Read(FileKind, Id, Option<Range<u64>>),
    Write(FileKind, Id),
    Remove(FileKind, Id),
}

/// `C` is [`Command`], or a reference to one.
#[derive(Serialize, Deserialize)]
pub enum ToWorker<C> {
    Command(C),
    Response { tag: u64, is_found: bool },
}

#[derive(Serialize, Deserialize)]
pub enum ToParent {
    Request {
        tag: u64,
        request: Request,
    },
    /// Each command gets one, in order.
    Reply(Result<serde_json::Value, Error>),
    /// The worker's last message.
    Abort(Error),
}

/// A frame up to its body.
pub fn encode(header: &impl Serialize, body_bytes: usize) -> io::Result<Vec<u8>> {
    let header = serde_json::to_vec(header)?;
    let mut frame = Vec::new();
    for length in [header.len(), body_bytes] {
        frame.extend((bounded(length)? as u32).to_be_bytes());
    }
    frame.extend(header);
    Ok(frame)
}

/// The lengths of header and body, from a frame's first eight bytes.
pub fn lengths(prefix: u64) -> io::Result<(usize, usize)> {
    Ok((bounded((prefix >> 32) as usize)?, bounded(prefix as u32 as usize)?))
}

fn bounded(length: usize) -> io::Result<usize> {
    if length > MAX_FILE_BYTES {
        return Err(io::Error::other(format!("a file of the repository has {length} bytes, over {MAX_FILE_BYTES}")));
    }
    Ok(length)
}
