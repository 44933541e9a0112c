//! Encodes typed values with the field order and the omissions of upstream's Go structs.

use base64::{Engine, engine::general_purpose::STANDARD};

use super::Json;
use crate::{Map, RawJson};

#[derive(Default)]
pub struct Writer {
    out: Vec<u8>,
    redacts: bool,
}

impl Writer {
    pub(super) fn redacting() -> Self {
        Self { out: Vec::new(), redacts: true }
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.out
    }

    pub(crate) fn raw(&mut self, json: &str) {
        self.out.extend_from_slice(json.as_bytes());
    }

    pub(crate) fn text(&mut self, text: &str) {
        serde_json::to_writer(&mut self.out, text).expect("writing to a Vec cannot fail");
    }

    pub(crate) fn integer(&mut self, value: i64) {
        serde_json::to_writer(&mut self.out, &value).expect("writing to a Vec cannot fail");
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.text(&if self.redacts { format!("<{} bytes>", bytes.len()) } else { STANDARD.encode(bytes) });
    }

    /// Writes a comma, unless an array or an object has just been opened.
    pub(crate) fn separate(&mut self) {
        if !matches!(self.out.last(), Some(b'[' | b'{')) {
            self.out.push(b',');
        }
    }

    pub(crate) fn key(&mut self, key: &str) {
        self.separate();
        self.text(key);
        self.out.push(b':');
    }

    /// Each of `fields` is a JSON name, whether it is written when empty, and the value.
    pub(crate) fn structure(
        &mut self,
        type_meta: Option<(&str, &str)>,
        fields: &[(&str, bool, &dyn Json)],
        unknown_fields: &Map<RawJson>,
    ) {
        // A nested kind, such as a claim template, has its type among the unknown fields if it came with one.
        let type_meta = type_meta.filter(|_| self.out.is_empty());
        self.out.push(b'{');
        if let Some((api_version, kind)) = type_meta {
            self.key("kind");
            self.text(kind);
            self.key("apiVersion");
            self.text(api_version);
        }
        for (name, always, value) in fields {
            if *always || !value.is_zero_value() {
                self.key(name);
                value.write(self);
            }
        }
        for (name, value) in unknown_fields {
            if type_meta.is_none() || name != "kind" && name != "apiVersion" {
                self.key(name);
                value.write(self);
            }
        }
        self.out.push(b'}');
    }
}
