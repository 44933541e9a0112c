//! Reads the objects of a directory of YAML and JSON files.

use std::{
    fs,
    path::{Path, PathBuf},
};

use schema::{Encoding, Object, ObjectExt, Strictness, codec::decode_untyped};
use sha2::{Digest, Sha256};

use super::ManifestError;

const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

pub struct File {
    pub path: PathBuf,
    bytes: Vec<u8>,
}

/// Reads the manifest files in the order of their names. Subdirectories and other files are ignored.
pub fn read(directory: &Path) -> Result<Vec<File>, ManifestError> {
    let failed = |path: &Path, source| ManifestError::Read { path: path.to_owned(), source };
    let entries = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = entries.map_err(|error| failed(directory, error))?;
    paths.retain(|path| is_manifest(path));
    paths.sort();
    let read = |path: PathBuf| Ok(File { bytes: fs::read(&path).map_err(|error| failed(&path, error))?, path });
    paths.into_iter().map(read).collect()
}

fn is_manifest(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known)) && !path.is_dir()
}

/// The hash of the files' contents, as upstream computes it. It is empty if all files are.
pub fn hash(files: &[File]) -> String {
    let contents = files.iter().filter(|file| !file.bytes.is_empty());
    let contents: Vec<&[u8]> = contents.flat_map(|file| [&file.bytes[..], b"\0"]).collect();
    if contents.is_empty() { String::new() } else { sha256(&contents.concat()) }
}

pub fn sha256(bytes: &[u8]) -> String {
    let digits = hex::encode(Sha256::digest(bytes));
    format!("sha256:{digits}")
}

impl File {
    /// The objects of all documents, with the items in place of each list.
    pub fn objects(&self) -> Result<Vec<Object>, ManifestError> {
        let text = host::text::decode(&self.bytes).ok_or(ManifestError::Encoding)?;
        let mut objects = Vec::new();
        for document in documents(&text) {
            let decoded = decode_untyped(document.as_bytes(), Encoding::Yaml, Strictness::Strict)?;
            add(decoded.object, &mut objects)?;
        }
        Ok(objects)
    }
}

/// Splits a text at `---`, and drops the documents that have only comments. Each begins with as many empty lines as
/// precede it, so that errors have the file's line numbers.
fn documents(text: &str) -> Vec<String> {
    let mut documents = Vec::new();
    let mut document = String::new();
    // YAML wants a space before a comment, but upstream splits without one.
    let ends_separator = |next: char| next.is_whitespace() || next == '#';
    for (number, line) in text.split_inclusive('\n').enumerate() {
        match line.strip_prefix("---").filter(|rest| rest.chars().next().is_none_or(ends_separator)) {
            Some(rest) => documents.push(std::mem::replace(&mut document, "\n".repeat(number) + rest)),
            None => document.push_str(line),
        }
    }
    documents.push(document);
    documents.retain(|document| document.lines().map(str::trim).any(|line| !line.is_empty() && !line.starts_with('#')));
    documents
}

fn add(object: Object, objects: &mut Vec<Object>) -> Result<(), ManifestError> {
    let Some(item_kind) = object.text("/kind").strip_suffix("List") else {
        objects.push(object);
        return Ok(());
    };
    // A list whose `items` are misspelt must not pass for an empty one.
    let is_known = |(name, value): (&String, &Object)| match name.as_str() {
        "apiVersion" | "kind" | "metadata" => true,
        "items" => value.is_null() || value.as_array().is_some_and(|items| items.iter().all(Object::is_object)),
        _ => false,
    };
    if !object.as_object().is_some_and(|fields| fields.iter().all(is_known)) {
        return Err(ManifestError::List);
    }
    for mut item in object.items("/items").iter().cloned() {
        // The API leaves the type out of the items of a typed list.
        if item["kind"].is_null() {
            item["kind"] = item_kind.into();
            item["apiVersion"] = object["apiVersion"].clone();
        }
        add(item, objects)?;
    }
    Ok(())
}
