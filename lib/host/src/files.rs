//! Reads, writes and removes the small files that a program keeps on a machine.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
pub struct Error {
    path: PathBuf,
    error: io::Error,
}

pub fn read_if_exists(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error { path: path.to_owned(), error }),
    }
}

/// Replaces the file atomically and durably, and creates missing directories.
pub fn write(path: &Path, text: &str, mode: u32) -> Result<(), Error> {
    write_bytes(path, text.as_bytes(), mode)
}

pub fn write_bytes(path: &Path, bytes: &[u8], mode: u32) -> Result<(), Error> {
    let replace = || {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        atomic_file::replace(path, bytes, mode)
    };
    replace().map_err(|error| Error { path: path.to_owned(), error })
}

/// Removes a file, or a link without its target. A missing file is not an error.
pub fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error { path: path.to_owned(), error }),
        _ => Ok(()),
    }
}
