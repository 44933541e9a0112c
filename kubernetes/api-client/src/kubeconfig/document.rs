//! The text of a kubeconfig: encodings, YAML, and fields with checked types.

use std::{collections::HashSet, fs, path::Path};

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use serde_json::Value;
use serde_saphyr::options::DuplicateKeyPolicy;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Reads UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell writes it.
pub(crate) fn read_text(path: &Path) -> Result<String, String> {
    let bytes = fs::read(path).map_err(|error| error.to_string())?;
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]])).collect();
        String::from_utf16(&units).ok().filter(|_| bytes.len().is_multiple_of(2))
    };
    let text = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8(rest.to_vec()).ok(),
    };
    text.filter(|text| !text.contains('\0'))
        .ok_or_else(|| "the file is not text in UTF-8, or in UTF-16 with a byte order mark".to_owned())
}

/// As in client-go, the first YAML document counts, and the last of two equal keys.
pub(super) fn parse(text: &str) -> Result<Value, String> {
    if let Ok(json) = serde_json::from_str(text) {
        return Ok(json);
    }
    let mut options = serde_saphyr::options! {};
    options.duplicate_keys = DuplicateKeyPolicy::LastWins;
    // A snippet would copy credentials into the log.
    options.with_snippet = false;
    let documents: Vec<Value> =
        serde_saphyr::from_multiple_with_options(text, options).map_err(|error| format!("invalid YAML: {error}"))?;
    documents.into_iter().next().ok_or_else(|| "the file is empty".to_owned())
}

/// A mapping. A field that is null or empty counts as not set.
pub(super) struct Section<'a> {
    pub fields: &'a Value,
    /// The mapping's name in errors, such as `user "admin"`. Empty for the top level.
    label: String,
    /// Relative paths start here.
    pub directory: &'a Path,
}

impl<'a> Section<'a> {
    pub fn root(fields: &'a Value, directory: &'a Path) -> Result<Self, String> {
        if !fields.is_object() {
            return Err("expected a YAML mapping with clusters, users and contexts".into());
        }
        let root = Self { fields, label: String::new(), directory };
        for (field, expected) in [("kind", "Config"), ("apiVersion", "v1")] {
            if let Some(found) = root.string(field)?.filter(|found| *found != expected) {
                return Err(format!("{field} is {found:?}, expected {expected:?}"));
            }
        }
        Ok(root)
    }

    pub fn error(&self, reason: impl std::fmt::Display) -> String {
        if self.label.is_empty() { reason.to_string() } else { format!("{}: {reason}", self.label) }
    }

    /// The entries of `clusters`, `users` or `contexts` with their names. `kind` is the singular.
    pub fn entries(&self, kind: &str) -> Result<Vec<(&'a str, Section<'a>)>, String> {
        let list = match &self.fields[format!("{kind}s")] {
            Value::Null => return Ok(Vec::new()),
            Value::Array(list) => list,
            _ => return Err(format!("{kind}s must be a list")),
        };
        let mut names = HashSet::new();
        let mut entries = Vec::new();
        for (index, entry) in list.iter().enumerate() {
            let item = Section { fields: entry, label: format!("{kind}s[{index}]"), directory: self.directory };
            if ![entry, &entry[kind]].iter().all(|value| value.is_object() || value.is_null()) {
                return Err(item.error(format!("expected a name and a mapping {kind:?}")));
            }
            let name = item.string("name")?.unwrap_or("");
            if !names.insert(name) {
                return Err(format!("two {kind}s are named {name:?}"));
            }
            entries.push((name, Section { fields: &entry[kind], label: format!("{kind} {name:?}"), ..item }));
        }
        Ok(entries)
    }

    pub fn entry(&self, kind: &str, name: &str) -> Result<Option<Section<'a>>, String> {
        Ok(self.entries(kind)?.into_iter().find(|(known, _)| *known == name).map(|(_, section)| section))
    }

    pub fn string(&self, field: &str) -> Result<Option<&'a str>, String> {
        match &self.fields[field] {
            Value::Null => Ok(None),
            Value::String(text) => Ok(Some(text.as_str()).filter(|text| !text.is_empty())),
            Value::Bool(_) | Value::Number(_) => Err(self.error(format!("{field} must be a string; put it in quotes"))),
            _ => Err(self.error(format!("{field} must be a string"))),
        }
    }

    pub fn flag(&self, field: &str) -> Result<bool, String> {
        match &self.fields[field] {
            Value::Null => Ok(false),
            Value::Bool(flag) => Ok(*flag),
            _ => Err(self.error(format!("{field} must be true or false, without quotes"))),
        }
    }

    /// `list` is the value of `field`, or a part of it.
    pub fn strings(&self, field: &str, list: &'a Value) -> Result<Vec<&'a str>, String> {
        let strings = match list {
            Value::Null => Some(Vec::new()),
            Value::Array(items) => items.iter().map(Value::as_str).collect(),
            _ => None,
        };
        strings.ok_or_else(|| self.error(format!("{field} must be a list of strings")))
    }

    /// The content of `FIELD-data`, or of the file that `FIELD` names.
    pub fn pem(&self, field: &str) -> Result<Option<Vec<u8>>, String> {
        match (self.string(&format!("{field}-data"))?, self.string(field)?) {
            (None, None) => Ok(None),
            (Some(_), Some(_)) => Err(self.error(format!("{field} and {field}-data are both set; remove one"))),
            (Some(data), None) if data.contains("-----BEGIN") => {
                Err(self.error(format!("{field}-data holds PEM text; encode it in base64")))
            }
            (Some("REDACTED" | "DATA+OMITTED"), None) => {
                Err(self.error(format!("{field}-data is redacted; export it with `kubectl config view --raw`")))
            }
            (Some(data), None) => {
                let decoded = BASE64.decode(data.split_whitespace().collect::<String>());
                decoded.map(Some).map_err(|_| self.error(format!("{field}-data is not valid base64")))
            }
            // Do not print what may be a key as a file name.
            (None, Some(file)) if file.contains("-----BEGIN") || file.starts_with("LS0tLS1CRUdJTi") => {
                Err(self.error(format!("{field} must be a path; content belongs in {field}-data")))
            }
            (None, Some(file)) => {
                let path = self.directory.join(file);
                let text = read_text(&path).map_err(|error| self.error(format!("{field} {}: {error}", path.display())));
                text.map(|text| Some(text.into_bytes()))
            }
        }
    }
}
