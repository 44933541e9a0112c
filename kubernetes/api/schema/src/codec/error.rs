//! Decoding errors, with upstream's messages.

use serde_json::Value;

use super::syntax;
use crate::object::ObjectExt;
use crate::types::{Type, builtin};

/// Why a body cannot be decoded. The response is always a 400 with [`DecodeError::message`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Not even `kind` and `apiVersion` can be read.
    #[error("{0}")]
    Unreadable(String),
    /// The `kind` and `apiVersion` are readable, but the content does not match the type.
    #[error("{text}")]
    Unfit { kind: String, version: String, text: String },
    /// The kind is right, but the API version differs from the one in the request path.
    #[error("the API version in the data ({given}) does not match the expected API version ({expected})")]
    OtherVersion { given: String, expected: String },
    /// Custom resources have no protobuf encoding.
    #[error("custom resources have no protobuf form")]
    NotProtobuf,
}

impl DecodeError {
    /// Returns the message for the response. `kind` is the kind that the request path expects.
    pub fn message(&self, kind: &str, body: &[u8]) -> String {
        match self {
            DecodeError::Unreadable(text) => {
                format!("the object provided is unrecognized (must be of type {kind}): {text} ({})", summary(body))
            }
            DecodeError::Unfit { kind: given, version, text } => {
                format!("{given} in version {version:?} cannot be handled as a {kind}: {text}")
            }
            DecodeError::OtherVersion { .. } | DecodeError::NotProtobuf => self.to_string(),
        }
    }

    /// The error for unknown or duplicate fields under `fieldValidation=Strict`.
    pub(super) fn strict(object: &Value, strict_errors: Vec<String>) -> DecodeError {
        let text = format!("strict decoding error: {}", joined(&strict_errors));
        unfit(object.text("/kind"), object.text("/apiVersion"), text)
    }

    /// Chooses the error for a JSON body: a syntax error comes first, then a wrong kind, then `text`.
    pub(super) fn of_json(bytes: &[u8], of: Option<&Type>, text: String) -> DecodeError {
        let (api_version, kind) = match syntax::identify(bytes) {
            Ok(found) => found,
            Err(text) => {
                return DecodeError::Unreadable(format!("couldn't get version/kind; json parse error: {text}"));
            }
        };
        let Some(of) = of else { return unfit(&kind, &api_version, text) };
        if let Err(error) = check(&kind, &api_version, of) {
            return error;
        }
        let or = |given: String, own: &str| if given.is_empty() { own.to_owned() } else { given };
        unfit(&or(kind, of.short_name()), &or(api_version, of.api_version()), text)
    }
}

/// Joins strict decoding errors into one message. The leading errors about YAML lines form one group.
pub fn joined(strict_errors: &[String]) -> String {
    let (lines, others) =
        strict_errors.split_at(strict_errors.iter().take_while(|text| text.starts_with("line ")).count());
    let lines = (!lines.is_empty()).then(|| format!("yaml: unmarshal errors:\n  {}", lines.join("\n  ")));
    lines.iter().chain(others).map(String::as_str).collect::<Vec<&str>>().join(", ")
}

fn unfit(kind: &str, api_version: &str, text: String) -> DecodeError {
    let version = api_version.rsplit('/').next().unwrap_or("");
    DecodeError::Unfit { kind: kind.to_owned(), version: version.to_owned(), text }
}

/// Returns the start of a body, in hex unless it looks like JSON.
fn summary(body: &[u8]) -> String {
    let begin = &body[..body.len().min(30)];
    let dots = if body.len() > 30 { " ..." } else { "" };
    match body.first() {
        None => "<empty>".to_owned(),
        Some(b'{') => String::from_utf8_lossy(begin).into_owned() + dots,
        Some(_) => hex::encode(begin) + dots,
    }
}

/// Fails if the object's `kind` or `apiVersion` names a type other than `of`.
pub(super) fn check_kind(object: &Value, of: &Type) -> Result<(), DecodeError> {
    check(object.text("/kind"), object.text("/apiVersion"), of)
}

fn check(kind: &str, api_version: &str, of: &Type) -> Result<(), DecodeError> {
    // Options, Status and the like belong to every group.
    if !of.is_kind || of.name.starts_with("meta/") {
        return Ok(());
    }
    let is_own_version = api_version.is_empty() || api_version.trim_start_matches('/') == of.api_version();
    if is_own_version && (kind.is_empty() || kind == of.short_name()) {
        return Ok(());
    }
    let given = if api_version.is_empty() { of.api_version() } else { api_version };
    let kind = if kind.is_empty() { of.short_name() } else { kind };
    let package = if given.contains('/') { given.to_owned() } else { format!("core/{given}") };
    if builtin(&format!("{package}.{kind}")).is_none() {
        let text = format!(
            "no kind {kind:?} is registered for version {given:?} in scheme \"pkg/api/legacyscheme/scheme.go:30\""
        );
        return Err(unfit(kind, given, text));
    }
    if kind == of.short_name() {
        return Err(DecodeError::OtherVersion { given: given.to_owned(), expected: of.api_version().to_owned() });
    }
    let version = given.rsplit('/').next().unwrap_or(given);
    // Upstream names the package of an internal type after the first label of its group.
    let group = of.name.split(['/', '.']).next().unwrap_or("");
    let text = format!("converting ({version}.{kind}) to ({group}.{}): unknown conversion", of.short_name());
    Err(unfit(kind, given, text))
}
