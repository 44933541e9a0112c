//! Local-path volumes: the disks say what exists, the store only points, and nothing is chosen or deleted on a guess.
//!
//! Each creation, move or restore makes a new *generation* of a claim's data. A rollback rewinds the store but not the
//! disks, so a generation that has been left carries a *seal* that names its successor.
//!
//! ```text
//! a node's disk ── disk ──> held ──┐
//!                                  ├── resolve ──> the generation that pods may mount, or the candidates
//! a PersistentVolume ── state ─────┘
//! ```
//!
//! | module | job |
//! |---|---|
//! | [`generation`] | a generation's id and ancestry |
//! | [`origin`] | which restored cluster has made a generation |
//! | [`image`] | the volumes of the classes `disk` and `replicated` |
//! | [`layout`] | the names of a volume's directories |
//! | [`disk`] | the record beside them, and every change to either |
//! | [`held`] | what a node reports of its disks |
//! | [`resolve`] | which generation pods may mount |
//! | [`task`] | what a server asks of a node, and the outcome |
//! | [`replicas`] | the two copies of a replicated volume |
//! | [`state`] | a volume's state in its PersistentVolume |
//!
//! This crate does no I/O of its own: the kubelet supplies the [file system](disk::Files).

pub mod disk;
pub mod generation;
pub mod held;
pub mod image;
pub mod layout;
pub mod origin;
pub mod replicas;
pub mod resolve;
pub mod state;
pub mod task;

/// How many characters of a node's text are kept.
const TEXT_CHARS_MAX: usize = 1000;

/// A node's text, as it is stored and shown.
pub fn printable(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
