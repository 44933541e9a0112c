//! Reading, reloading and validating configuration files.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
    time::Duration,
};

use parking_lot::Mutex;
use schema::{Encoding, ObjectExt, Strictness, codec::decode_untyped, go_format::quote};
use serde::{Deserialize, Deserializer, de::DeserializeOwned};

use crate::api::aggregate;

/// Why a configuration file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("{}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{} is empty", .0.display())]
    Empty(PathBuf),
    #[error(transparent)]
    Syntax(Box<dyn std::error::Error + Send + Sync>),
    #[error("no kind {kind:?} is registered for version {version:?}")]
    UnknownKind { kind: String, version: String },
    #[error("strict decoding error: {0}")]
    Strict(#[source] serde_json::Error),
    #[error("{}", aggregate(.0))]
    Invalid(Vec<String>),
}

/// Reads a file. An empty file is an error.
pub fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    match std::fs::read(path) {
        Ok(text) if text.is_empty() => Err(FileError::Empty(path.to_owned())),
        read => read.map_err(|source| FileError::Read { path: path.to_owned(), source }),
    }
}

/// Strictly decodes YAML or JSON of this kind, in one of these versions.
pub fn parse<T: DeserializeOwned>(bytes: &[u8], kind: &str, versions: &[&str]) -> Result<T, FileError> {
    let text = host::text::decode(bytes);
    let bytes = text.as_deref().map_or(bytes, str::as_bytes);
    let decoded =
        decode_untyped(bytes, Encoding::Yaml, Strictness::Strict).map_err(|error| FileError::Syntax(error.into()))?;
    let mut object = decoded.object;
    let version = object.text("/apiVersion").to_owned();
    let found = object.text("/kind").to_owned();
    if found != kind || !versions.contains(&version.as_str()) {
        return Err(FileError::UnknownKind { kind: found, version });
    }
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|name, value| !matches!(name.as_str(), "apiVersion" | "kind") && !value.is_null());
    }
    serde_json::from_value(object).map_err(FileError::Strict)
}

/// The polling interval for files that are reloaded.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Content may be refused for a passing reason, such as a KMS plugin that is down.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// A file that is reloaded when it changes.
pub struct ReloadableFile {
    pub path: PathBuf,
    text: Vec<u8>,
    /// What [`changed`](Self::changed) has returned last, until it is accepted.
    offered: Mutex<Option<Vec<u8>>>,
    observer: Box<dyn Fn(&'static str) + Send + Sync>,
}

impl ReloadableFile {
    /// `text` is the file's current content.
    pub fn new(path: &Path, text: Vec<u8>) -> ReloadableFile {
        ReloadableFile { path: path.to_owned(), text, offered: Mutex::default(), observer: Box::new(|_| {}) }
    }

    /// Calls `observer` after each reload, with `success` or `failure`.
    #[must_use]
    pub(crate) fn observed_by(self, observer: impl Fn(&'static str) + Send + Sync + 'static) -> ReloadableFile {
        ReloadableFile { observer: Box::new(observer), ..self }
    }

    /// Waits for different content. Content that [`take`](Self::take) has not accepted is returned again after a minute.
    pub async fn changed(&self) -> Vec<u8> {
        let began = tokio::time::Instant::now();
        let mut previous = tokio::fs::read(&self.path).await.ok();
        loop {
            // Poll, because a volume update replaces the file, and a watch on the old file would miss that.
            tokio::time::sleep(POLL_INTERVAL).await;
            match tokio::fs::read(&self.path).await {
                Ok(text) => {
                    // A file that is written in place may be incomplete, so its content must last for two polls.
                    let is_stable = previous.as_ref() == Some(&text);
                    let is_due = self.offered.lock().as_ref() != Some(&text) || began.elapsed() >= RETRY_INTERVAL;
                    if text != self.text && is_stable && is_due {
                        *self.offered.lock() = Some(text.clone());
                        return text;
                    }
                    previous = Some(text);
                }
                Err(error) if previous.is_some() => {
                    tracing::warn!(path = %self.path.display(), %error, "failed to read the configuration file");
                    previous = None;
                }
                Err(_) => {}
            }
        }
    }

    pub fn take(&mut self, text: Vec<u8>) {
        self.text = text;
        *self.offered.get_mut() = None;
        (self.observer)("success");
        tracing::info!(path = %self.path.display(), "reloaded the configuration file");
    }

    pub fn refuse(&self, why: &impl Display) {
        (self.observer)("failure");
        tracing::warn!(path = %self.path.display(), %why, "reload failed; keeping the previous configuration");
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
    pub fn finish(mut self) -> Result<(), FileError> {
        self.0.dedup();
        if self.0.is_empty() { Ok(()) } else { Err(FileError::Invalid(self.0)) }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_is_seen_within_seconds_and_offered_again_after_a_minute() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::fs::write(&path, "old").unwrap();
        let file = ReloadableFile::new(&path, b"old".to_vec());
        let began = tokio::time::Instant::now();
        let edit = async {
            tokio::time::sleep(Duration::from_millis(2500)).await;
            std::fs::write(&path, "new").unwrap();
        };
        assert_eq!(tokio::join!(file.changed(), edit).0, b"new");
        assert!(began.elapsed() < Duration::from_secs(5));
        assert_eq!(file.changed().await, b"new");
        assert!(began.elapsed() > RETRY_INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_before_the_wait_is_seen_within_seconds() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let file = ReloadableFile::new(&path, b"old".to_vec());
        for content in ["refused", "corrected"] {
            std::fs::write(&path, content).unwrap();
            let began = tokio::time::Instant::now();
            assert_eq!(file.changed().await, content.as_bytes());
            assert!(began.elapsed() < Duration::from_secs(5));
        }
    }

    #[test]
    fn a_file_may_be_in_utf_16() {
        let text = "\u{feff}apiVersion: v1\r\nkind: Example\r\nname: a\r\n";
        let bytes = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        let parsed: serde_json::Value = parse(&bytes, "Example", &["v1"]).unwrap();
        assert_eq!(parsed, serde_json::json!({"name": "a"}));
    }
}
