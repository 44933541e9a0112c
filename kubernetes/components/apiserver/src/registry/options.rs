//! The options of list, watch and write requests.

use schema::Strictness;
use serde_json::{Map, Value};

/// The options of a list or watch request.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ListOptions {
    pub labels: String,
    pub fields: String,
    pub watch: bool,
    pub bookmarks: bool,
    pub resource_version: String,
    pub version_match: String,
    pub timeout_seconds: Option<u64>,
    pub limit: usize,
    pub continue_token: String,
    pub initial_events: Option<bool>,
}

pub const EXACT: &str = "Exact";

pub const NOT_OLDER_THAN: &str = "NotOlderThan";

/// The options of a create, update, patch or delete request.
#[derive(Debug, Clone, Default)]
pub struct WriteOptions {
    pub is_post: bool,
    pub is_patch: bool,
    pub is_apply: bool,
    pub is_for_collection: bool,
    pub dry_run: bool,
    pub field_manager: String,
    pub field_validation: Strictness,
    /// Whether server-side apply takes ownership of conflicting fields.
    pub force: Option<bool>,
    /// The options that the client set explicitly, which are passed to admission.
    pub given: Map<String, Value>,
}
