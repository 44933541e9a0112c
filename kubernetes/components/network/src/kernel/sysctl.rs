//! Kernel settings below `/proc/sys`.

use std::{fs, path::Path};

use crate::Error;

const ROOT: &str = "/proc/sys";

pub fn exists(name: &str) -> bool {
    Path::new(ROOT).join(name).exists()
}

pub fn get(name: &str) -> Result<u64, Error> {
    let path = Path::new(ROOT).join(name);
    let value = fs::read_to_string(&path).and_then(|text| text.trim().parse().map_err(std::io::Error::other));
    value.map_err(|source| Error::File { path, source })
}

/// Writes only if the value differs: in a container the setting is often read-only.
pub fn set(name: &str, value: u64) -> Result<(), Error> {
    if get(name)? == value {
        return Ok(());
    }
    let path = Path::new(ROOT).join(name);
    fs::write(&path, value.to_string()).map_err(|source| Error::File { path, source })
}

/// The names in a directory of settings.
pub fn list(directory: &str) -> Vec<String> {
    let entries = fs::read_dir(Path::new(ROOT).join(directory)).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}
