//! Reads the parts of the source that may be absent. A part that exists but cannot be read is an error.

use std::{fs, io::ErrorKind, path::Path};

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;

pub fn text(tree: &Path, file: &str) -> Result<Option<String>> {
    let path = tree.join(file);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).with_context(|| path.display().to_string()),
    }
}

pub fn yaml<T: DeserializeOwned>(tree: &Path, file: &str) -> Result<Option<T>> {
    let parse = |text: String| serde_saphyr::from_str(&text).with_context(|| tree.join(file).display().to_string());
    text(tree, file)?.map(parse).transpose()
}

/// All files below a directory, with paths relative to `tree`.
pub fn below(tree: &Path, directory: &str) -> Result<Vec<String>> {
    let path = tree.join(directory);
    let entries = match fs::read_dir(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        result => result.with_context(|| path.display().to_string())?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        let child = format!("{directory}/{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            files.extend(below(tree, &child)?);
        } else {
            files.push(child);
        }
    }
    Ok(files)
}
