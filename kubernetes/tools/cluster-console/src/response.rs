//! A JSON response. axum's own is not available: see its features in the workspace's `Cargo.toml`.

use axum::response::{IntoResponse as _, Response};
use http::header;
use serde_json::Value;

pub(crate) fn json(body: Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}
