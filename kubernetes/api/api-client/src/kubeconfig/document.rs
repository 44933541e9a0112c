//! The text of a kubeconfig: encodings, YAML, and fields with checked types.

use std::{collections::HashSet, path::Path};

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use serde_json::Value;
use serde_saphyr::options::DuplicateKeyPolicy;

use super::error::KubeconfigError;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// As in client-go, the first YAML document counts, and the last of two equal keys.
pub(super) fn parse(text: &str) -> Result<Value, KubeconfigError> {
    if let Ok(json) = serde_json::from_str(text) {
        return Ok(json);
    }
    let mut options = serde_saphyr::options! {};
    options.duplicate_keys = DuplicateKeyPolicy::LastWins;
    // A snippet would copy credentials into the log.
    options.with_snippet = false;
    let documents: Vec<Value> = serde_saphyr::from_multiple_with_options(text, options)
        .map_err(|error| KubeconfigError::Yaml(Box::new(error)))?;
    documents.into_iter().next().ok_or(KubeconfigError::Empty)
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
    pub fn root(fields: &'a Value, directory: &'a Path) -> Result<Self, KubeconfigError> {
        if !fields.is_object() {
            return Err(KubeconfigError::RootNotMapping);
        }
        let root = Self { fields, label: String::new(), directory };
        for (field, expected) in [("kind", "Config"), ("apiVersion", "v1")] {
            if let Some(found) = root.string(field)?.filter(|found| *found != expected) {
                return Err(KubeconfigError::TypeMeta { field, found: found.to_owned(), expected });
            }
        }
        Ok(root)
    }

    /// The same mapping with other fields.
    pub fn with_fields<'b>(&self, fields: &'b Value) -> Section<'b>
    where
        'a: 'b,
    {
        Section { fields, label: self.label.clone(), directory: self.directory }
    }

    /// Adds the mapping's name to an error.
    pub fn error(&self, error: KubeconfigError) -> KubeconfigError {
        if self.label.is_empty() {
            return error;
        }
        KubeconfigError::InSection { label: self.label.clone(), source: Box::new(error) }
    }

    pub fn type_error(&self, field: &str, expected: &'static str) -> KubeconfigError {
        self.error(KubeconfigError::FieldType { field: field.to_owned(), expected })
    }

    /// The entries of `clusters`, `users` or `contexts` with their names. `kind` is the singular.
    pub fn entries(&self, kind: &'static str) -> Result<Vec<(&'a str, Section<'a>)>, KubeconfigError> {
        let list = match &self.fields[format!("{kind}s")] {
            Value::Null => return Ok(Vec::new()),
            Value::Array(list) => list,
            _ => return Err(KubeconfigError::EntriesNotList { kind }),
        };
        let mut names = HashSet::new();
        let mut entries = Vec::new();
        for (index, entry) in list.iter().enumerate() {
            let item = Section { fields: entry, label: format!("{kind}s[{index}]"), directory: self.directory };
            if ![entry, &entry[kind]].iter().all(|value| value.is_object() || value.is_null()) {
                return Err(item.error(KubeconfigError::MalformedEntry { kind }));
            }
            let name = item.string("name")?.unwrap_or("");
            if !names.insert(name) {
                return Err(KubeconfigError::DuplicateEntry { kind, name: name.to_owned() });
            }
            entries.push((name, Section { fields: &entry[kind], label: format!("{kind} {name:?}"), ..item }));
        }
        Ok(entries)
    }

    pub fn entry(&self, kind: &'static str, name: &str) -> Result<Option<Section<'a>>, KubeconfigError> {
        Ok(self.entries(kind)?.into_iter().find(|(known, _)| *known == name).map(|(_, section)| section))
    }

    pub fn string(&self, field: &str) -> Result<Option<&'a str>, KubeconfigError> {
        match &self.fields[field] {
            Value::Null => Ok(None),
            Value::String(text) => Ok(Some(text.as_str()).filter(|text| !text.is_empty())),
            Value::Bool(_) | Value::Number(_) => Err(self.type_error(field, "a string; put it in quotes")),
            _ => Err(self.type_error(field, "a string")),
        }
    }

    pub fn flag(&self, field: &str) -> Result<bool, KubeconfigError> {
        match &self.fields[field] {
            Value::Null => Ok(false),
            Value::Bool(flag) => Ok(*flag),
            _ => Err(self.type_error(field, "true or false, without quotes")),
        }
    }

    /// `list` is the value of `field`, or a part of it.
    pub fn strings(&self, field: &str, list: &'a Value) -> Result<Vec<&'a str>, KubeconfigError> {
        let strings = match list {
            Value::Null => Some(Vec::new()),
            Value::Array(items) => items.iter().map(Value::as_str).collect(),
            _ => None,
        };
        strings.ok_or_else(|| self.type_error(field, "a list of strings"))
    }

    /// The content of `FIELD-data`, or of the file that `FIELD` names.
    pub fn pem(&self, field: &'static str) -> Result<Option<Vec<u8>>, KubeconfigError> {
        match (self.string(&format!("{field}-data"))?, self.string(field)?) {
            (None, None) => Ok(None),
            (Some(_), Some(_)) => Err(self.error(KubeconfigError::FileAndData { field })),
            (Some(data), None) if data.contains("-----BEGIN") => {
                Err(self.error(KubeconfigError::DataNotEncoded { field }))
            }
            (Some("REDACTED" | "DATA+OMITTED"), None) => {
                Err(self.error(KubeconfigError::Redacted { field: format!("{field}-data") }))
            }
            (Some(data), None) => {
                let decoded = BASE64.decode(data.split_whitespace().collect::<String>());
                decoded.map(Some).map_err(|_| self.error(KubeconfigError::InvalidBase64 { field }))
            }
            // Do not print what may be a key as a file name.
            (None, Some(file)) if file.contains("-----BEGIN") || file.starts_with("LS0tLS1CRUdJTi") => {
                Err(self.error(KubeconfigError::ContentAsPath { field }))
            }
            (None, Some(file)) => {
                let path = self.directory.join(file);
                let text =
                    host::text::read(&path).map_err(|source| self.error(KubeconfigError::File { field, path, source }));
                text.map(|text| Some(text.into_bytes()))
            }
        }
    }
}
