//! Validation of a container's `env` and `envFrom`.

use super::all_containers;
use super::volume::path_without_backsteps;
use crate::go_format::quote;
use crate::validate::at::At;
use crate::validate::formats;

const FIELDS: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
const RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

pub fn variables(at: At<'_>) {
    for variable in at.items() {
        if variable.at("name").require() {
            variable.at("name").check_format(formats::relaxed_env_name);
        }
        let from = variable.at("valueFrom");
        if from.is_set() {
            value_from(from, variable.at("value"));
        }
    }
}

fn value_from(at: At<'_>, value: At<'_>) {
    let mut sources = 0;
    let mut source = |name: &'static str, check: &dyn Fn(At<'_>)| {
        if at.at(name).is_set() {
            sources += 1;
            check(at.at(name));
        }
    };
    source("fieldRef", &|at| field(at, &FIELDS));
    source("resourceFieldRef", &|at| resource_field(at, false));
    source("configMapKeyRef", &key_of_object);
    source("secretKeyRef", &key_of_object);
    source("fileKeyRef", &key_of_file);
    if sources == 0 {
        at.invalid_as(
            "",
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`",
        );
    } else if !value.is_empty() {
        at.invalid_as("", "may not be specified when `value` is not empty");
    } else if sources > 1 {
        at.invalid_as("", "may not have more than one field specified at a time");
    }
}

fn key_of_object(at: At<'_>) {
    at.at("name").check_format(formats::dns_subdomain);
    if at.at("key").require() {
        at.at("key").check_format(formats::config_key);
    }
}

fn key_of_file(at: At<'_>) {
    if at.at("key").require() {
        at.at("key").check_format(formats::relaxed_env_name);
    }
    if at.at("volumeName").require() {
        at.at("volumeName").check_format(formats::dns_label);
    }
    if at.at("path").require() {
        path_without_backsteps(at.at("path"));
    }
}

/// Splits `metadata.labels['a']` into path and subscript.
fn subscripted(path: &str) -> Option<(&str, &str)> {
    path.strip_suffix("']")?.split_once("['").filter(|(path, _)| !path.is_empty())
}

/// Validates a downward API `fieldRef`, whose path must be one of `supported`.
pub fn field(at: At<'_>, supported: &[&str]) {
    const KNOWN: [&str; 14] = [
        "metadata.annotations",
        "metadata.labels",
        "metadata.name",
        "metadata.namespace",
        "metadata.uid",
        "spec.nodeName",
        "spec.restartPolicy",
        "spec.serviceAccountName",
        "spec.schedulerName",
        "status.phase",
        "status.hostIP",
        "status.hostIPs",
        "status.podIP",
        "status.podIPs",
    ];
    let version = at.at("apiVersion");
    let path = at.at("fieldPath");
    if !version.require() || !path.require() {
        return;
    }
    let text = if path.text() == "spec.host" { "spec.nodeName" } else { path.text() };
    let failed = |detail: String| path.invalid(&format!("error converting fieldPath: {detail}"));
    if version.text() != "v1" {
        return failed(format!("unsupported pod version: {}", version.text()));
    }
    match subscripted(text) {
        Some(("metadata.annotations", key)) => {
            let key = key.to_lowercase();
            formats::qualified_name(&key).iter().for_each(|error| at.invalid_as(key.as_str(), error));
        }
        Some(("metadata.labels", key)) => {
            formats::qualified_name(key).iter().for_each(|error| at.invalid_as(key, error));
        }
        Some(_) => failed(format!("field label does not support subscript: {text}")),
        None if !KNOWN.contains(&text) => failed(format!("field label not supported: {text}")),
        None if !supported.contains(&text) => {
            let mut supported = supported.to_vec();
            supported.sort_unstable();
            path.unsupported_as(quote(text), &supported);
        }
        None => {}
    }
}

/// Validates a downward API `resourceFieldRef`.
pub fn resource_field(at: At<'_>, is_volume: bool) {
    let container = at.at("containerName");
    let resource = at.at("resource");
    let name = resource.text();
    let is_huge_page = name.starts_with("requests.hugepages-") || name.starts_with("limits.hugepages-");
    if is_volume && container.is_empty() {
        container.required("");
    } else if resource.require() && !is_huge_page {
        resource.one_of(&RESOURCES);
    }
    let divisor = at.at("divisor");
    if divisor.quantity().is_zero() {
        return;
    }
    const SIZES: [&str; 13] = ["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];
    let (supported, of): (&[&str], &str) = match name.split_once('.').map_or("", |(_, name)| name) {
        "cpu" => {
            if !["1m", "1"].contains(&divisor.text()) {
                divisor.invalid_as(name, "only divisor's values 1m and 1 are supported with the cpu resource");
            }
            return;
        }
        "memory" => (&SIZES, "memory"),
        "ephemeral-storage" => (&SIZES, "local ephemeral storage"),
        _ if is_huge_page => (&SIZES, "hugepages"),
        _ => return,
    };
    if !supported.contains(&divisor.text()) {
        let sizes = SIZES.join(", ");
        divisor.invalid_as(name, &format!("only divisor's values {sizes} are supported with the {of} resource"));
    }
}

pub fn sources(at: At<'_>) {
    for source in at.items() {
        source.at("prefix").check_format_if_set(formats::relaxed_env_name);
        let mut count = 0;
        for name in ["configMapRef", "secretRef"] {
            let from = source.at(name);
            if from.is_set() {
                count += 1;
                if from.at("name").require() {
                    from.at("name").check_format(formats::dns_subdomain);
                }
            }
        }
        match count {
            0 => at.invalid_as("", "must specify one of: `configMapRef` or `secretRef`"),
            1 => {}
            _ => at.invalid_as("", "may not have more than one field specified at a time"),
        }
    }
}

/// Checks that each `fileKeyRef` refers to an `emptyDir` volume.
pub fn file_volumes(spec: At<'_>) {
    for container in all_containers(spec) {
        for variable in container.at("env").items() {
            let file = variable.at("valueFrom").at("fileKeyRef");
            if !file.is_set() {
                continue;
            }
            let name = file.at("volumeName");
            let volume = spec.at("volumes").items().filter(|volume| volume.at("name").text() == name.text()).last();
            match volume {
                None => name.not_found(name.text(), ""),
                Some(volume) if !volume.at("emptyDir").is_set() => {
                    name.invalid("referenced volume must be of type emptyDir");
                }
                Some(_) => {}
            }
        }
    }
}
