//! Reads YAML and JSON files as people save them.

use schema::Object;
use serde_saphyr::options::DuplicateKeyPolicy;

/// YAML 1.1 as upstream reads it: `yes` is true, `0644` is octal, and the last of two equal keys counts.
pub fn documents(text: &str) -> Result<Vec<Object>, Box<serde_saphyr::Error>> {
    if let Ok(document) = serde_json::from_str(text) {
        return Ok(vec![document]);
    }
    let mut options = serde_saphyr::options! {};
    options.legacy_octal_numbers = true;
    options.duplicate_keys = DuplicateKeyPolicy::LastWins;
    options.with_snippet = false;
    serde_saphyr::from_multiple_with_options(text, options).map_err(Box::new)
}
