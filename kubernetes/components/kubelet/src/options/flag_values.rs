//! The value of each flag, as `/flagz` shows it.

use std::collections::BTreeMap;

use schema::{Object, ObjectExt};
use serde_json::json;

use super::{
    Options,
    table::{Kind, Row, rows},
};

/// The key in [`Options::document`] of the flags that have no field.
pub const KEY: &str = "flags";
/// These may hold credentials.
const CLASSIFIED: [&str; 3] = ["manifest-url", "manifest-url-header", "storage-driver-password"];

impl Options {
    /// The values in force, also those that come from a file. Upstream shows only the command line and the defaults.
    pub(crate) fn flag_values(&self) -> BTreeMap<&'static str, String> {
        let config = self.effective_config();
        let node_ips: Vec<String> = self.node_ips.iter().map(ToString::to_string).collect();
        // A program that embeds the kubelet may have changed these.
        let actual = json!({
            "cert-dir": self.cert_dir.to_string_lossy(),
            "hostname-override": self.node_name,
            "node-ip": node_ips.join(","),
            "node-labels": self.node_labels,
            "root-dir": self.root_dir.to_string_lossy(),
        });
        let shown = |row: Row| {
            let pointer = format!("/{}", row.field.replace('.', "/"));
            let found = match row.field {
                "-" => actual.get(row.flag).or(self.document[KEY].get(row.flag)),
                _ => config.pointer(&pointer).or(self.document.pointer(&pointer)),
            };
            let text = text(row, found.unwrap_or(&Object::Null));
            if CLASSIFIED.contains(&row.flag) && !text.is_empty() { "CLASSIFIED".to_owned() } else { text }
        };
        rows().filter(|row| row.flag != "-").map(|row| (row.flag, shown(row))).collect()
    }
}

/// Formats a value as upstream's flag types do.
fn text(row: Row, value: &Object) -> String {
    let plain = |value: &Object| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let items = || value.as_array().into_iter().flatten();
    match (row.kind, value) {
        (Kind::List, _) => format!("[{}]", items().map(plain).collect::<Vec<_>>().join(",")),
        (Kind::Taints, _) => items().map(taint).collect::<Vec<_>>().join(","),
        (Kind::Map | Kind::Gates, Object::Object(map)) => {
            let separator = if matches!(row.field, "evictionHard" | "evictionSoft") { '<' } else { '=' };
            map.iter().map(|(key, value)| format!("{key}{separator}{}", plain(value))).collect::<Vec<_>>().join(",")
        }
        (Kind::Bool, Object::Null) => "false".into(),
        (Kind::Int, Object::Null) => "0".into(),
        (_, Object::Null) => String::new(),
        _ => plain(value),
    }
}

fn taint(taint: &Object) -> String {
    match (taint.text("/key"), taint.text("/value"), taint.text("/effect")) {
        (key, "", effect) => format!("{key}:{effect}"),
        (key, value, effect) => format!("{key}={value}:{effect}"),
    }
}
