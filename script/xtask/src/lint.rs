//! `script/lint`: clippy on the workspace. A warning fails, unless `script/unlinted` names its file.

use std::{collections::HashSet, fs};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::command::{ROOT_FEATURES, test_build};

pub fn run() -> Result<()> {
    let exempt = fs::read_to_string("script/unlinted").context("cannot read script/unlinted")?;
    let clippy = test_build("clippy")
        .args(["--all-targets", "--no-deps", "--message-format", "json", "--features", ROOT_FEATURES])
        .args(["--features", "rudder/stock", "--", "--cap-lints", "warn"])
        .stderr(std::io::stderr())
        .output()
        .context("cannot start clippy")?;
    let findings = findings(&String::from_utf8_lossy(&clippy.stdout), &exempt.lines().collect());
    findings.iter().for_each(|finding| eprintln!("{finding}"));
    ensure!(clippy.status.success(), "clippy failed with {}", clippy.status);
    ensure!(findings.is_empty(), "clippy has {} warnings", findings.len());
    Ok(())
}

/// The errors, and the warnings outside `exempt`, in cargo's JSON messages. A file that several targets compile has its
/// findings listed once.
fn findings(messages: &str, exempt: &HashSet<&str>) -> Vec<String> {
    let mut findings: Vec<String> = Vec::new();
    for line in messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let message = &line["message"];
        let mut spans = message["spans"].as_array().into_iter().flatten();
        let file = spans.find(|span| span["is_primary"] == true).and_then(|span| span["file_name"].as_str());
        let counts = message["level"] == "error" || file.is_some_and(|file| !exempt.contains(file));
        if let Some(text) = message["rendered"].as_str()
            && counts
            && !findings.iter().any(|finding| finding == text)
        {
            findings.push(text.to_owned());
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_warnings_of_exempt_files_are_dropped() {
        let message = |level: &str, file: &str| -> String {
            let spans = json!([{"is_primary": false, "file_name": "new.rs"}, {"is_primary": true, "file_name": file}]);
            json!({"message": {"level": level, "spans": spans, "rendered": format!("{level} {file}")}}).to_string()
        };
        let messages = [
            message("warning", "old.rs"),
            message("warning", "new.rs"),
            message("warning", "new.rs"),
            message("error", "old.rs"),
            json!({"reason": "build-finished"}).to_string(),
        ];
        assert_eq!(findings(&messages.join("\n"), &HashSet::from(["old.rs"])), ["warning new.rs", "error old.rs"]);
    }
}
