//! Reads upstream's settings: a `KubeletConfiguration` document, and flags, most of which set a field of that document.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use flags::{Flags, duration};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::{
    BadOption,
    table::{Kind, Row, ValueError, rows},
};

const KIND: &str = "KubeletConfiguration";
const API_VERSION: &str = "kubelet.config.k8s.io/v1beta1";

/// In a file, an empty or zero value selects the default (kubeadm writes such values), except in these fields.
const ZERO_IS_A_VALUE: [&str; 16] = [
    "containerLogMaxFiles",
    "containerLogMonitorInterval",
    "cpuCFSQuotaPeriod",
    "crashLoopBackOff.maxContainerRestartPeriod",
    "eventRecordQPS",
    "healthzPort",
    "imageGCHighThresholdPercent",
    "imageGCLowThresholdPercent",
    "kubeAPIQPS",
    "maxParallelImagePulls",
    "nodeStatusMaxImages",
    "oomScoreAdj",
    "podPidsLimit",
    "port",
    "registryPullQPS",
    "resolvConf",
];
/// In a file, these are relative to its directory.
const PATHS: [&str; 6] = [
    "authentication.x509.clientCAFile",
    "podLogsDir",
    "resolvConf",
    "staticPodPath",
    "tlsCertFile",
    "tlsPrivateKeyFile",
];

#[derive(Debug, thiserror::Error)]
enum FieldError {
    #[error("{field}: a map is wanted, not {value}")]
    NotAMap { field: String, value: Value },
    #[error("{field}: {source}")]
    Value { field: String, source: ValueError },
}

#[derive(Clone, Debug)]
pub struct Settings {
    /// The whole document, defaults included.
    pub document: Object,
    /// The flags that have no field.
    pub flags: BTreeMap<&'static str, Value>,
    /// The fields that a file or flag has set.
    pub given: BTreeSet<&'static str>,
    /// Warnings about unknown fields.
    pub warnings: Vec<String>,
}

impl Default for Settings {
    fn default() -> Self {
        let mut settings = Self {
            document: json!({"kind": KIND, "apiVersion": API_VERSION}),
            flags: BTreeMap::new(),
            given: BTreeSet::new(),
            warnings: Vec::new(),
        };
        for row in rows().filter(|row| row.default != "-") {
            settings.set(row, row.default).expect("the table's own defaults");
        }
        settings
    }
}

impl Settings {
    /// The defaults, with the fields of a document on top.
    pub fn with_config(config: &Object) -> Result<Self, BadOption> {
        let mut settings = Self::default();
        settings.add(config, Path::new(""), false).map_err(|error| BadOption::Value(error.to_string()))?;
        Ok(settings)
    }

    /// Reads the file of `--config`, then the files of `--config-dir`, then the flags. Later ones take precedence.
    pub fn with_flags(self, given: &Flags) -> Result<Self, BadOption> {
        let mut settings = self;
        if let Some(path) = given.text("config") {
            settings.add_file(Path::new(path), false)?;
        }
        if let Some(directory) = given.text("config-dir") {
            let unreadable = |error: std::io::Error| BadOption::File { path: directory.into(), why: error.to_string() };
            let entries = fs::read_dir(directory).map_err(unreadable)?;
            let mut paths =
                entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>, _>>().map_err(unreadable)?;
            paths.retain(|path| path.extension().is_some_and(|end| end == "conf"));
            paths.sort();
            paths.iter().try_for_each(|path| settings.add_file(path, true))?;
        }
        for row in rows().filter(|row| given.is_given(row.flag)) {
            let text = given.list(row.flag).join(",");
            settings.set(row, &text).map_err(|why| flags::invalid(row.flag, &text, &why.to_string()))?;
            settings.given.insert(row.field);
        }
        if settings.document.flag("/mergeDefaultEvictionSettings") {
            let mut merged = Self::default().document["evictionHard"].take();
            merge(&mut merged, settings.document["evictionHard"].take());
            settings.document["evictionHard"] = merged;
        }
        Ok(settings)
    }

    fn add_file(&mut self, path: &Path, is_drop_in: bool) -> Result<(), BadOption> {
        let bad = |why: String| BadOption::File { path: path.into(), why };
        let text = host::text::read(path).map_err(|error| bad(error.to_string()))?;
        let document: Object = serde_saphyr::from_str(&text).map_err(|error| bad(error.to_string()))?;
        if document["kind"] != KIND || document["apiVersion"] != API_VERSION {
            return Err(bad(format!("no {KIND} of {API_VERSION}")));
        }
        self.add(&document, path, is_drop_in).map_err(|error| bad(error.to_string()))
    }

    /// Applies the fields of a document. A drop-in file adds to maps, and the main file replaces them.
    fn add(&mut self, document: &Object, path: &Path, is_drop_in: bool) -> Result<(), FieldError> {
        let mut fields = Vec::new();
        collect(document, "", &mut fields);
        for (field, value) in fields {
            let Some(row) = rows().find(|row| row.field == field && field != "-") else {
                if rows().any(|row| row.field.starts_with(&format!("{field}."))) {
                    return Err(FieldError::NotAMap { field, value: value.clone() });
                }
                if !matches!(field.as_str(), "kind" | "apiVersion") {
                    self.warnings.push(format!("{}: unknown field \"{field}\" is ignored", path.display()));
                }
                continue;
            };
            row.kind.check(value).map_err(|source| FieldError::Value { field: field.clone(), source })?;
            let is_scalar = matches!(row.kind, Kind::Text | Kind::Int | Kind::Duration);
            if is_scalar && row.kind.is_zero(value) && !ZERO_IS_A_VALUE.contains(&row.field) {
                if let Some(default) = row.cell(row.default) {
                    *field_mut(&mut self.document, &field) = default;
                } else if self.value(row).is_some() {
                    *field_mut(&mut self.document, &field) = value.clone();
                }
                continue;
            }
            self.given.insert(row.field);
            let target = field_mut(&mut self.document, &field);
            match value.as_str() {
                Some(text) if !text.is_empty() && PATHS.contains(&row.field) => {
                    *target = path.parent().unwrap_or(Path::new("")).join(text).to_string_lossy().into();
                }
                _ if is_drop_in => merge(target, value.clone()),
                _ => *target = value.clone(),
            }
        }
        Ok(())
    }

    pub(super) fn value(&self, row: Row) -> Option<&Value> {
        match row.field {
            "-" => self.flags.get(row.flag),
            field => field.split('.').try_fold(&self.document, |value, key| value.get(key)),
        }
    }

    fn set(&mut self, row: Row, text: &str) -> Result<(), ValueError> {
        let value = row.kind.parse(text)?;
        if row.field == "-" {
            self.flags.insert(row.flag, value);
        } else if row.field == "featureGates" {
            merge(field_mut(&mut self.document, row.field), value);
        } else {
            *field_mut(&mut self.document, row.field) = value;
        }
        Ok(())
    }

    /// The value of a flag that has no field.
    pub fn flag(&self, name: &str) -> &str {
        self.flags.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    pub fn duration(&self, pointer: &str) -> std::time::Duration {
        duration(self.document.text(pointer)).unwrap_or_default()
    }
}

/// Collects the fields with their values. It does not descend into a field that the table lists.
fn collect<'a>(value: &'a Value, path: &str, fields: &mut Vec<(String, &'a Value)>) {
    for (key, value) in value.as_object().into_iter().flatten() {
        let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
        match value {
            Value::Null => {}
            Value::Object(_) if !rows().any(|row| row.field == path) => collect(value, &path, fields),
            _ => fields.push((path, value)),
        }
    }
}

fn merge(target: &mut Value, value: Value) {
    match (target.as_object_mut(), value) {
        (Some(map), Value::Object(more)) => map.extend(more),
        (_, value) => *target = value,
    }
}

pub(super) fn field_mut<'a>(document: &'a mut Value, field: &str) -> &'a mut Value {
    field.split('.').fold(document, |value, key| &mut value[key])
}

#[cfg(test)]
mod tests {
    use super::{super::FLAGS, *};

    fn read(arguments: &[&str]) -> Result<Settings, BadOption> {
        Settings::default().with_flags(&Flags::read(&FLAGS, arguments.iter().map(|argument| (*argument).to_owned()))?)
    }

    #[test]
    fn flags_win_over_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let base = directory.path().join("base.yaml");
        let more = directory.path().join("10-more.conf");
        let head = format!("kind: {KIND}\napiVersion: {API_VERSION}\n");
        let text = "maxPods: 7\nauthentication: {x509: {clientCAFile: /ca}}\nevictionHard: {memory.available: 1Gi}\n";
        fs::write(&base, format!("{head}{text}port: 1\n")).unwrap();
        let drop_in = format!("\u{feff}{head}port: 2\nclusterDNS: [10.96.0.10]\n");
        fs::write(&more, Vec::from_iter(drop_in.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
        let config = format!("--config={}", base.display());
        let directory = directory.path().display().to_string();
        let settings = read(&[&config, "--config-dir", &directory, "--max-pods=9", "--fail-swap-on"]).unwrap();
        let document = &settings.document;
        assert_eq!((document.int("/maxPods"), document.int("/port")), (Some(9), Some(2)));
        assert_eq!(document.text("/authentication/x509/clientCAFile"), "/ca");
        assert_eq!(document["evictionHard"], json!({"memory.available": "1Gi"}));
        assert_eq!(document.text("/authorization/mode"), "Webhook");

        fs::write(&base, format!("{head}maxPodz: 7\n")).unwrap();
        assert!(read(&[&config]).unwrap().warnings[0].ends_with("unknown field \"maxPodz\" is ignored"));
        fs::write(&base, format!("{head}authorization: AlwaysAllow\n")).unwrap();
        assert!(read(&[&config]).unwrap_err().to_string().contains("authorization: a map is wanted"));
        fs::write(&base, format!("{head}maxPods: many\n")).unwrap();
        assert!(read(&[&config]).unwrap_err().to_string().contains("maxPods: a whole number is wanted"));
    }

    #[test]
    fn flags_as_kubeadm_writes_them() {
        let settings = read(&["--node-labels=a=b,c=", "--register-with-taints", "x=y:NoSchedule,z:NoExecute"]).unwrap();
        assert_eq!(settings.flags["node-labels"], json!({"a": "b", "c": ""}));
        let taints = json!([{"key": "x", "value": "y", "effect": "NoSchedule"}, {"key": "z", "effect": "NoExecute"}]);
        assert_eq!(settings.document["registerWithTaints"], taints);
        let settings = read(&["--eviction-hard=memory.available<5%", "--v", "2"]).unwrap();
        assert_eq!(settings.document["evictionHard"], json!({"memory.available": "5%"}));
        for bad in [&["--nonsense"][..], &["--port"], &["--port=x"], &["--sync-frequency=5"], &["run"]] {
            assert!(read(bad).is_err(), "{bad:?}");
        }
    }
}
