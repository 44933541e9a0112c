//! Reading, reloading and validating configuration files.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
    time::Duration,
};

use schema::{Encoding, ObjectExt, Strictness, codec::decode_untyped, validate::quote};
use serde::{Deserialize, Deserializer, de::DeserializeOwned};

/// Reads a file. An empty file is an error.
pub fn read(path: &Path) -> Result<Vec<u8>, String> {
    match std::fs::read(path) {
        Ok(text) if text.is_empty() => Err(format!("{} is empty", path.display())),
        read => read.map_err(|error| format!("{}: {error}", path.display())),
    }
}

/// Strictly decodes YAML or JSON of this kind, in one of these versions.
pub fn parse<T: DeserializeOwned>(bytes: &[u8], kind: &str, versions: &[&str]) -> Result<T, String> {
    let decoded = decode_untyped(bytes, Encoding::Yaml, Strictness::Strict).map_err(|error| error.to_string())?;
    let mut object = decoded.object;
    let (version, found) = (object.text("/apiVersion").to_owned(), object.text("/kind").to_owned());
    if found != kind || !versions.contains(&version.as_str()) {
        return Err(format!("no kind {found:?} is registered for version {version:?}"));
    }
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|name, value| !matches!(name.as_str(), "apiVersion" | "kind") && !value.is_null());
    }
    serde_json::from_value(object).map_err(|error| format!("strict decoding error: {error}"))
}

/// The polling interval for files that are reloaded.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// A file that is reloaded when it changes.
pub struct ReloadableFile {
    pub path: PathBuf,
    text: Vec<u8>,
}

impl ReloadableFile {
    /// `text` is the file's current content.
    pub fn new(path: &Path, text: Vec<u8>) -> ReloadableFile {
        ReloadableFile { path: path.to_owned(), text }
    }

    /// Waits for different content. The same content is returned again until [`take`](Self::take) accepts it.
    pub async fn changed(&self) -> Vec<u8> {
        loop {
            // Poll, because a volume update replaces the file, and a watch on the old file would miss that.
            tokio::time::sleep(POLL_INTERVAL).await;
            match std::fs::read(&self.path) {
                Ok(text) if text != self.text => return text,
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(path = %self.path.display(), %error, "failed to read the configuration file")
                }
            }
        }
    }

    pub fn take(&mut self, text: Vec<u8>) {
        self.text = text;
        tracing::info!(path = %self.path.display(), "reloaded the configuration file");
    }

    pub fn refuse(&self, why: &str) {
        tracing::warn!(path = %self.path.display(), why, "reload failed; keeping the previous configuration");
    }
}

/// The validation errors of a file (upstream's `field.ErrorList`).
#[derive(Debug, Default)]
pub struct ErrorList(Vec<String>);

impl ErrorList {
    pub fn invalid(&mut self, field: &str, value: &str, why: impl Display) {
        self.0.push(format!("{field}: Invalid value: {}: {why}", quote(value)));
    }

    /// Like `invalid`, for a value that is not a string and so is not quoted.
    pub fn invalid_value(&mut self, field: &str, value: impl Display, why: impl Display) {
        self.0.push(format!("{field}: Invalid value: {value}: {why}"));
    }

    pub fn required(&mut self, field: &str, why: impl Display) {
        let colon = if why.to_string().is_empty() { "" } else { ": " };
        self.0.push(format!("{field}: Required value{colon}{why}"));
    }

    pub fn duplicate(&mut self, field: &str, value: &str) {
        self.0.push(format!("{field}: Duplicate value: {}", quote(value)));
    }

    pub fn unsupported(&mut self, field: &str, value: &str, known: &[&str]) {
        let known: Vec<String> = known.iter().map(|text| quote(text)).collect();
        self.0.push(format!("{field}: Unsupported value: {}: supported values: {}", quote(value), known.join(", ")));
    }

    /// Joins the errors into one message, if there are any.
    pub fn finish(mut self) -> Result<(), String> {
        self.0.dedup();
        match self.0.as_slice() {
            [] => Ok(()),
            [one] => Err(one.clone()),
            many => Err(format!("[{}]", many.join(", "))),
        }
    }
}

/// Deserializes a Go duration such as `1h30m`.
pub fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    let text = String::deserialize(from)?;
    let nanos = schema::time::parse_duration(&text)
        .ok_or_else(|| serde::de::Error::custom(format!("time: invalid duration {}", quote(&text))))?;
    // Negative durations become zero, which callers treat the same way.
    Ok(Some(Duration::from_nanos(nanos.max(0).unsigned_abs())))
}
