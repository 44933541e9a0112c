//! Validation of ConfigMap and Secret.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use super::at::At;
use super::{formats, meta};

const BYTES_MAX: usize = 1 << 20;

/// Returns the decoded length of a Base64 string.
fn decoded_len(text: &str) -> usize {
    text.len() / 4 * 3 - text.bytes().rev().take_while(|byte| *byte == b'=').count()
}

fn keys(data: At<'_>) -> usize {
    let mut size = 0;
    for (key, value) in data.entries() {
        for error in formats::config_key(key) {
            value.invalid_as(key, &error);
        }
        size += decoded_len(value.text());
    }
    size
}

pub fn config_map(map: At<'_>) {
    meta::create(map.at("metadata"), true, formats::dns_subdomain);
    let data = map.at("data");
    let binary = map.at("binaryData");
    let mut size = 0;
    for (key, value) in data.entries() {
        for error in formats::config_key(key) {
            value.invalid_as(key, &error);
        }
        if binary.value.get(key).is_some() {
            value.invalid_as(key, "duplicate of key present in binaryData");
        }
        size += value.len();
    }
    size += keys(binary);
    if size > BYTES_MAX {
        map.too_long(BYTES_MAX);
    }
}

/// Rejects changes to the named fields of an object that has `immutable` set.
fn immutable_fields(new: At<'_>, old: At<'_>, names: &[&'static str]) {
    const DETAIL: &str = "field is immutable when `immutable` is set";
    if !old.at("immutable").flag() {
        return;
    }
    if !new.at("immutable").flag() {
        new.at("immutable").forbidden(DETAIL);
    }
    for name in names {
        if new.at(name).value != old.at(name).value {
            new.at(name).forbidden(DETAIL);
        }
    }
}

pub fn config_map_update(map: At<'_>, old: At<'_>) {
    meta::update(map.at("metadata"), old.at("metadata"));
    immutable_fields(map, old, &["data", "binaryData"]);
    config_map(map);
}

pub fn secret(secret: At<'_>) {
    meta::create(secret.at("metadata"), true, formats::dns_subdomain);
    let data = secret.at("data");
    if keys(data) > BYTES_MAX {
        data.too_long(BYTES_MAX);
    }
    match secret.at("type").text() {
        "kubernetes.io/service-account-token" => {
            secret.at("metadata").at("annotations").key("kubernetes.io/service-account.name").require();
        }
        "kubernetes.io/dockercfg" => docker_config(data.key(".dockercfg")),
        "kubernetes.io/dockerconfigjson" => docker_config(data.key(".dockerconfigjson")),
        "kubernetes.io/basic-auth" => {
            let user = data.key("username");
            let password = data.key("password");
            if !user.is_set() && !password.is_set() {
                user.required("");
                password.required("");
            }
        }
        "kubernetes.io/ssh-auth" => {
            data.key("ssh-privatekey").require();
        }
        "kubernetes.io/tls" => {
            for key in ["tls.crt", "tls.key"].map(|key| data.key(key)).into_iter().filter(|key| !key.is_set()) {
                key.required("");
            }
        }
        _ => {}
    }
}

fn docker_config(at: At<'_>) {
    if !at.is_set() {
        return at.required("");
    }
    let bytes = STANDARD.decode(at.text()).unwrap_or_default();
    if let Err(error) = serde_json::from_slice::<Map<String, Value>>(&bytes) {
        let detail =
            if bytes.is_empty() { "unexpected end of JSON input".to_owned() } else { go_error(&bytes, &error) };
        at.invalid_as("<secret contents redacted>", &detail);
    }
}

/// Translates the most common JSON errors into the messages of Go's `encoding/json`.
fn go_error(bytes: &[u8], error: &serde_json::Error) -> String {
    if error.is_eof() {
        return "unexpected end of JSON input".to_owned();
    }
    let first = bytes.iter().find(|byte| !byte.is_ascii_whitespace()).copied().unwrap_or(b' ');
    match first {
        b'{' => error.to_string(),
        b'[' => "json: cannot unmarshal array into Go value of type map[string]interface {}".to_owned(),
        b'"' => "json: cannot unmarshal string into Go value of type map[string]interface {}".to_owned(),
        b'0'..=b'9' | b'-' => "json: cannot unmarshal number into Go value of type map[string]interface {}".to_owned(),
        _ => format!("invalid character '{}' looking for beginning of value", char::from(first)),
    }
}

pub fn secret_update(new: At<'_>, old: At<'_>) {
    meta::update(new.at("metadata"), old.at("metadata"));
    new.at("type").immutable_string(old.at("type"));
    immutable_fields(new, old, &["data"]);
    secret(new);
}
