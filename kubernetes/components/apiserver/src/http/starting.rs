//! Rejects requests with 503 until the server has loaded the CustomResourceDefinitions and APIServices.
//!
//! A 404 would tell a garbage collector that an owner is gone, and a namespace would be finalized by a discovery that
//! lacks groups. Admission policies would miss their custom parameters. So the whole API waits, not only those groups.

use serde_json::json;

use super::path::ParsedPath;
use crate::{api::Status, http::state::Server};

pub fn check(server: &Server, target: &ParsedPath) -> Result<(), Status> {
    let first = target.info.path.trim_start_matches('/').split('/').next();
    if server.is_bootstrapped() || matches!(first, Some("healthz" | "livez" | "readyz" | "version")) {
        return Ok(());
    }
    let mut status = Status::new(503, "ServiceUnavailable", "the API server is starting, please try again");
    status.details = json!({"retryAfterSeconds": 1});
    Err(status)
}
