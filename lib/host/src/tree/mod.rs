//! Directory trees that a pod or a user can change while root works on them. Every step goes from descriptor to descriptor, so
//! that a directory replaced by a symbolic link cannot lead out of the tree. The functions block.

mod open;
mod remove;
mod walk;

use std::{
    io,
    path::{Path, PathBuf},
};

pub use open::{open_beneath, open_directory, open_regular, proc_path, read_file};
pub use remove::{empty_directory, remove_tree};
pub use walk::{Kind, mount_id, open_child, walk};

#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", path.display())]
struct PathError {
    path: PathBuf,
    cause: io::Error,
}

/// Adds the path to an error and keeps its kind.
pub fn at<E: Into<io::Error>>(path: &Path) -> impl Fn(E) -> io::Error {
    move |cause| {
        let cause: io::Error = cause.into();
        io::Error::new(cause.kind(), PathError { path: path.to_owned(), cause })
    }
}
