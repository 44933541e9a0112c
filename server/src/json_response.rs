//! A JSON response body.
//!
//! axum's own needs its `json` feature, which turns on serde_json's `raw_value` for the whole program. With that,
//! `serde_json::Value` interprets the map key `$serde_json::private::RawValue`, and so alters users' objects.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;

pub(crate) struct Json<T>(pub T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        match serde_json::to_vec(&self.0) {
            Ok(body) => ([(header::CONTENT_TYPE, "application/json")], body).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    }
}
