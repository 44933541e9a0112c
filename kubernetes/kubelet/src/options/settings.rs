//! The stock kubelet's settings: a `KubeletConfiguration` document, and flags, most of which are fields of that document.
//!
//! `settings.tsv` lists them all. [`super::support`] explains its last two columns.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    sync::LazyLock,
};

use flags::{Flag, Flags, duration};
use schema::{Object, ObjectExt};
use serde_json::{Map, Value, json};

use super::BadOption;

const TABLE: &str = include_str!("settings.tsv");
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

#[derive(Clone, Copy)]
pub(super) struct Row {
    /// A path of the document with dots; `-` for what is a flag only.
    pub field: &'static str,
    pub kind: &'static str,
    pub flag: &'static str,
    pub default: &'static str,
    pub support: &'static str,
    pub fixed: &'static str,
}

impl Row {
    /// The value of the `default` or `fixed` cell.
    pub fn cell(self, text: &str) -> Option<Value> {
        (text != "-").then(|| value(self.kind, text).expect("the table's own values"))
    }
}

pub(super) fn rows() -> impl Iterator<Item = Row> {
    TABLE.lines().skip(1).map(|line| {
        let mut cells = line.split('\t');
        let mut cell = || cells.next().unwrap_or("-");
        Row { field: cell(), kind: cell(), flag: cell(), default: cell(), support: cell(), fixed: cell() }
    })
}

#[derive(Clone, Debug)]
pub struct Settings {
    /// The whole document, defaults included.
    pub document: Object,
    /// Those flags that are no fields.
    pub flags: BTreeMap<&'static str, Value>,
    /// The fields that a file or flag has set.
    pub given: BTreeSet<&'static str>,
    /// About fields that no kubelet knows.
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
    /// The file that `--config` names, the files of `--config-dir` over it, the flags over both.
    pub fn read(given: &Flags) -> Result<Self, BadOption> {
        let mut settings = Self::default();
        if let Some(path) = given.text("config") {
            settings.add_file(Path::new(path), false)?;
        }
        if let Some(folder) = given.text("config-dir") {
            let unreadable = |error: std::io::Error| BadOption::File { path: folder.into(), why: error.to_string() };
            let entries = fs::read_dir(folder).map_err(unreadable)?;
            let mut paths =
                entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>, _>>().map_err(unreadable)?;
            paths.retain(|path| path.extension().is_some_and(|end| end == "conf"));
            paths.sort();
            paths.iter().try_for_each(|path| settings.add_file(path, true))?;
        }
        for row in rows().filter(|row| given.is_given(row.flag)) {
            let text = given.list(row.flag).join(",");
            settings.set(row, &text).map_err(|why| flags::invalid(row.flag, &text, &why))?;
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
        let text = fs::read_to_string(path).map_err(|error| bad(error.to_string()))?;
        let document: Object = serde_saphyr::from_str(&text).map_err(|error| bad(error.to_string()))?;
        if document["kind"] != KIND || document["apiVersion"] != API_VERSION {
            return Err(bad(format!("no {KIND} of {API_VERSION}")));
        }
        self.add(&document, path, is_drop_in).map_err(bad)
    }

    /// Lays the fields of a document over those that are there. A drop-in file adds to maps, the main file replaces them.
    fn add(&mut self, document: &Object, path: &Path, is_drop_in: bool) -> Result<(), String> {
        let mut fields = Vec::new();
        collect(document, "", &mut fields);
        for (field, value) in fields {
            let Some(row) = rows().find(|row| row.field == field && field != "-") else {
                if rows().any(|row| row.field.starts_with(&format!("{field}."))) {
                    return Err(format!("{field}: a map is wanted, not {value}"));
                }
                if !matches!(field.as_str(), "kind" | "apiVersion") {
                    self.warnings.push(format!("{}: unknown field \"{field}\" is ignored", path.display()));
                }
                continue;
            };
            fits(row.kind, value).map_err(|why| format!("{field}: {why}"))?;
            let is_scalar = matches!(row.kind, "text" | "int" | "duration");
            if is_scalar && is_zero(row.kind, value) && !ZERO_IS_A_VALUE.contains(&row.field) {
                if let Some(default) = row.cell(row.default) {
                    *place(&mut self.document, &field) = default;
                } else if self.value(row).is_some() {
                    *place(&mut self.document, &field) = value.clone();
                }
                continue;
            }
            self.given.insert(row.field);
            let target = place(&mut self.document, &field);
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

    fn set(&mut self, row: Row, text: &str) -> Result<(), String> {
        let value = value(row.kind, text)?;
        if row.field == "-" {
            self.flags.insert(row.flag, value);
        } else if row.field == "featureGates" {
            merge(place(&mut self.document, row.field), value);
        } else {
            *place(&mut self.document, row.field) = value;
        }
        Ok(())
    }

    /// A flag that is no field.
    pub fn flag(&self, name: &str) -> &str {
        self.flags.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    pub fn duration(&self, pointer: &str) -> std::time::Duration {
        duration(self.document.text(pointer)).unwrap_or_default()
    }
}

/// The fields with their values; a field of the table is not looked into.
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

/// Whether Go would hold the type's zero value.
pub(super) fn is_zero(kind: &str, value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) if kind == "duration" => duration(text).is_some_and(|time| time.is_zero()),
        // kubeadm writes quantities of the logging options as "0".
        Value::String(text) => text.is_empty() || (kind == "any" && text == "0"),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.values().all(|value| is_zero(kind, value)),
    }
}

pub(super) fn place<'a>(document: &'a mut Value, field: &str) -> &'a mut Value {
    field.split('.').fold(document, |value, key| &mut value[key])
}

fn fits(kind: &str, value: &Value) -> Result<(), String> {
    let texts = |mut values: Box<dyn Iterator<Item = &Value> + '_>| values.all(Value::is_string);
    let (fits, wanted) = match kind {
        "bool" => (value.is_boolean(), "true or false"),
        "int" => (value.is_i64(), "a whole number"),
        "number" => (value.is_number(), "a number"),
        "text" => (value.is_string(), "text"),
        "duration" => (value.as_str().is_some_and(|text| duration(text).is_some()), "a duration, as 1m30s"),
        "list" => (value.as_array().is_some_and(|list| texts(Box::new(list.iter()))), "a list of texts"),
        "map" => (value.as_object().is_some_and(|map| texts(Box::new(map.values()))), "a map of texts"),
        "flags" => {
            (value.as_object().is_some_and(|map| map.values().all(Value::is_boolean)), "a map of true and false")
        }
        "taints" => (value.is_array(), "a list of taints"),
        _ => (true, ""),
    };
    if fits { Ok(()) } else { Err(format!("{wanted} is wanted, not {value}")) }
}

/// All that the stock kubelet takes.
pub static FLAGS: LazyLock<Vec<Flag>> = LazyLock::new(|| {
    let flags = rows().filter(|row| row.flag != "-").map(|row| match row.kind {
        "bool" => Flag::switch(row.flag),
        "list" | "map" | "flags" | "taints" => Flag::list(row.flag),
        _ => Flag::value(row.flag),
    });
    flags.collect()
});

/// What a flag's text means.
fn value(kind: &str, text: &str) -> Result<Value, String> {
    let parts = || text.split(',').filter(|part| !part.is_empty());
    let value = match kind {
        "bool" => match text {
            "true" | "1" | "t" | "T" | "TRUE" | "True" => true.into(),
            "false" | "0" | "f" | "F" | "FALSE" | "False" => false.into(),
            _ => Value::Null,
        },
        "int" | "number" => serde_json::from_str(text).unwrap_or_default(),
        "list" => parts().collect(),
        "map" | "flags" => {
            let mut map = Map::new();
            for part in parts() {
                let at =
                    part.find(['=', '<']).ok_or_else(|| format!("malformed pair, expect string=string: {part}"))?;
                let (key, value) = (part[..at].trim(), part[at + 1..].trim());
                let value = if kind == "flags" { self::value("bool", value)? } else { value.into() };
                map.insert(key.to_owned(), value);
            }
            map.into()
        }
        "taints" => parts().map(taint).collect::<Result<_, _>>()?,
        _ => text.into(),
    };
    fits(kind, &value).map(|()| value).map_err(|_| format!("wrong {kind}"))
}

/// `key=value:effect` or `key:effect`.
fn taint(text: &str) -> Result<Value, String> {
    let bad = || format!("invalid taint spec: {text}");
    let (name, effect) = text.rsplit_once(':').ok_or_else(bad)?;
    if !["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect) {
        return Err(format!("invalid taint effect: {effect}, unsupported taint effect"));
    }
    Ok(match name.split_once('=') {
        Some((key, value)) => json!({"key": key, "value": value, "effect": effect}),
        None => json!({"key": name, "effect": effect}),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(arguments: &[&str]) -> Result<Settings, BadOption> {
        Settings::read(&Flags::read(&FLAGS, arguments.iter().map(|argument| (*argument).to_owned()))?)
    }

    #[test]
    fn flags_win_over_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let (base, more) = (folder.path().join("base.yaml"), folder.path().join("10-more.conf"));
        let head = format!("kind: {KIND}\napiVersion: {API_VERSION}\n");
        let text = "maxPods: 7\nauthentication: {x509: {clientCAFile: /ca}}\nevictionHard: {memory.available: 1Gi}\n";
        fs::write(&base, format!("{head}{text}port: 1\n")).unwrap();
        fs::write(&more, format!("{head}port: 2\nclusterDNS: [10.96.0.10]\n")).unwrap();
        let config = format!("--config={}", base.display());
        let folder = folder.path().display().to_string();
        let settings = read(&[&config, "--config-dir", &folder, "--max-pods=9", "--fail-swap-on"]).unwrap();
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
