//! Validation of pod volumes and of volume sources, most of which PersistentVolumes share.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use regex::Regex;

use super::{Options, container, env, projected};
use crate::validate::at::At;
use crate::validate::{formats, pvc};

/// The valid volumes of a pod, by name.
pub type Volumes<'a> = HashMap<&'a str, At<'a>>;

const ONLY_ONE: &str = "may not specify more than 1 volume type";

pub fn volumes<'a>(list: At<'a>, metadata: Option<At<'a>>, options: &Options<'_>) -> Volumes<'a> {
    let pod = metadata.map_or("", |metadata| metadata.at("name").text());
    let ephemeral = list.items().filter(|volume| !pod.is_empty() && volume.at("ephemeral").is_set());
    let ephemeral: HashSet<&str> = ephemeral.map(|volume| volume.at("name").text()).collect();
    let mut volumes = Volumes::new();
    for volume in list.items() {
        let before = volume.count();
        of_pod(volume, pod, options);
        let name = volume.at("name");
        if name.require() {
            name.check_format(formats::dns_label);
        }
        if volumes.contains_key(name.text()) {
            name.duplicate();
        }
        if volume.count() == before {
            volumes.insert(name.text(), volume);
        }
        let claim = volume.at("persistentVolumeClaim").at("claimName");
        let suffix = claim.text().strip_prefix(pod).and_then(|rest| rest.strip_prefix('-'));
        if suffix.is_some_and(|name| ephemeral.contains(name)) {
            claim.invalid("must not reference a PVC that gets created for an ephemeral volume");
        }
    }
    volumes
}

fn of_pod(volume: At<'_>, pod: &str, options: &Options<'_>) {
    let mut count = 0;
    let empty = volume.at("emptyDir");
    if empty.is_set() {
        count += 1;
        if empty.at("sizeLimit").quantity().is_negative() {
            empty.at("sizeLimit").forbidden("SizeLimit field must be a valid resource quantity");
        }
    }
    const KINDS: [&str; 29] = [
        "hostPath",
        "gitRepo",
        "gcePersistentDisk",
        "awsElasticBlockStore",
        "secret",
        "nfs",
        "iscsi",
        "glusterfs",
        "flocker",
        "persistentVolumeClaim",
        "rbd",
        "cinder",
        "cephfs",
        "quobyte",
        "downwardAPI",
        "fc",
        "flexVolume",
        "configMap",
        "azureFile",
        "vsphereVolume",
        "photonPersistentDisk",
        "portworxVolume",
        "azureDisk",
        "storageos",
        "projected",
        "scaleIO",
        "csi",
        "ephemeral",
        "image",
    ];
    let name = volume.at("name");
    for kind in KINDS {
        let at = volume.at(kind);
        if !at.is_set() {
            continue;
        }
        if count > 0 {
            at.renamed(if kind == "downwardAPI" { "downwarAPI" } else { source_name_in_errors(kind) })
                .forbidden(ONLY_ONE);
            continue;
        }
        count += 1;
        match kind {
            "secret" => {
                at.at("secretName").require();
                keys(at);
            }
            "configMap" => {
                at.at("name").require();
                keys(at);
            }
            "persistentVolumeClaim" => at.require_all(&["claimName"]),
            "gitRepo" => {
                at.require_all(&["repository"]);
                local_descending_path(at.at("directory"));
            }
            "downwardAPI" => {
                mode(at.at("defaultMode"));
                for file in at.at("items").items() {
                    downward_file(file, at);
                }
            }
            "projected" => projected::sources(at, options),
            "ephemeral" => {
                let template = at.at("volumeClaimTemplate");
                if template.is_set() {
                    pvc::template(template);
                } else {
                    template.required("");
                }
                if !pod.is_empty() && !name.is_empty() {
                    let claim = format!("{pod}-{}", name.text());
                    for error in formats::dns_subdomain(&claim) {
                        name.invalid(&format!("PVC name {}: {error}", crate::go_format::quote(&claim)));
                    }
                }
            }
            "image" => {
                if !options.allows_empty_image_reference() {
                    at.require_all(&["reference"]);
                }
                container::pull_policy(at.at("pullPolicy"));
            }
            _ => source(at, kind, name.text(), false),
        }
        if kind == "iscsi" && at.at("initiatorName").is_set() && name.len() + 1 + at.at("targetPortal").len() > 64 {
            name.invalid("Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is specified.");
        }
    }
    if count == 0 {
        volume.required("must specify a volume type");
    }
}

/// Returns the field name that upstream uses in the error about more than one volume source.
pub fn source_name_in_errors(kind: &'static str) -> &'static str {
    if kind == "cephfs" { "cephFS" } else { kind }
}

/// Validates a volume source that pods and PersistentVolumes share. `volume` is the volume's name.
pub fn source(at: At<'_>, kind: &str, volume: &str, is_persistent: bool) {
    match kind {
        "hostPath" if at.at("path").require() => {
            path_without_backsteps(at.at("path"));
            const TYPES: [&str; 8] =
                ["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];
            if at.at("type").is_set() {
                at.at("type").one_of(&TYPES);
            }
        }
        "gcePersistentDisk" => partition(at.renamed("persistentDisk"), "pdName"),
        "awsElasticBlockStore" => partition(at, "volumeID"),
        "nfs" => {
            at.require_all(&["server", "path"]);
            if !at.at("path").text().starts_with('/') {
                at.at("path").invalid("must be an absolute path");
            }
        }
        "iscsi" => iscsi(at, volume, is_persistent),
        "glusterfs" => {
            at.require_all(&["endpoints", "path"]);
            let namespace = at.at_unchecked("endpointsNamespace");
            if namespace.is_set() && namespace.is_empty() {
                namespace.invalid("if the endpointnamespace is set, it must be a valid namespace name");
            } else if namespace.is_set() {
                namespace.check_format(formats::dns_label);
            }
        }
        "flocker" => {
            let name = at.at("datasetName");
            let id = at.at("datasetUUID");
            if name.is_empty() && id.is_empty() {
                at.required("one of datasetName and datasetUUID is required");
            }
            if !name.is_empty() && !id.is_empty() {
                at.invalid_as("resource", "datasetName and datasetUUID can not be specified simultaneously");
            }
            if name.text().contains('/') {
                name.invalid("must not contain '/'");
            }
        }
        "rbd" => at.require_all(&["monitors", "image"]),
        "cephfs" => at.require_all(&["monitors"]),
        "cinder" => {
            at.require_all(&["volumeID"]);
            secret(at, is_persistent);
        }
        "quobyte" => quobyte(at),
        "fc" => fibre_channel(at),
        "flexVolume" => {
            at.require_all(&["driver"]);
            for (key, option) in at.at("options").entries() {
                let domain = format!(".{}", key.split('/').next().unwrap_or(key).to_lowercase());
                if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
                    option.invalid_as(key, "kubernetes.io and k8s.io namespaces are reserved");
                }
            }
        }
        "azureFile" => {
            at.require_all(&["secretName", "shareName"]);
            let namespace = at.at_unchecked("secretNamespace");
            if namespace.is_set() {
                namespace.require();
            }
        }
        "azureDisk" => azure_disk(at),
        "vsphereVolume" => at.require_all(&["volumePath"]),
        "photonPersistentDisk" => at.require_all(&["pdID"]),
        "portworxVolume" => at.require_all(&["volumeID"]),
        "scaleIO" => at.require_all(&["gateway", "system", "volumeName"]),
        "storageos" => {
            if at.at("volumeName").require() {
                at.at("volumeName").check_format(formats::dns_label);
            }
            at.at("volumeNamespace").check_format_if_set(formats::dns_label);
            secret(at, is_persistent);
        }
        "csi" if !is_persistent => {
            driver_name(at.at("driver"));
            let name = at.at("nodePublishSecretRef").at("name");
            if at.at("nodePublishSecretRef").is_set() && name.require() {
                name.under(at, "name").check_format(formats::dns_subdomain);
            }
        }
        _ => {}
    }
}

fn secret(at: At<'_>, is_persistent: bool) {
    let secret = at.at("secretRef");
    if secret.is_set() {
        secret.require_all(if is_persistent { &["name", "namespace"] } else { &["name"] });
    }
}

fn partition(at: At<'_>, id: &'static str) {
    at.require_all(&[id]);
    if !(0..=255).contains(&at.at("partition").int()) {
        at.at("partition").invalid("must be between 1 and 255, inclusive");
    }
}

fn iscsi(at: At<'_>, volume: &str, is_persistent: bool) {
    static NAMES: LazyLock<[(&str, Regex); 3]> = LazyLock::new(|| {
        let regex = |pattern: &str| Regex::new(pattern).expect("the pattern is valid");
        [
            ("iqn", regex(r"iqn\.\d{4}-\d{2}\.([[:alnum:]\-.]+)(:[^,;*&$|\s]+)$")),
            ("eui", regex(r"^eui.[[:alnum:]]{16}$")),
            ("naa", regex(r"^naa.[[:alnum:]]{32}$")),
        ]
    });
    let name = |at: At<'_>, unknown: &str| match NAMES.iter().find(|(start, _)| at.text().starts_with(start)) {
        None => at.invalid(unknown),
        Some((_, pattern)) if !pattern.is_match(at.text()) => at.invalid("must be valid format"),
        Some(_) => {}
    };
    let unknown =
        if is_persistent { "must be valid format" } else { "must be valid format starting with iqn, eui, or naa" };
    let portal = at.at("targetPortal");
    let initiator = at.at("initiatorName");
    portal.require();
    if is_persistent && initiator.is_set() && volume.len() + 1 + portal.len() > 64 {
        portal.renamed("targetportal").invalid("Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is specified.");
    }
    if at.at("iqn").require() {
        name(at.at("iqn"), unknown);
    }
    at.at("lun").within(0, 255);
    let secret = at.at("secretRef");
    if (at.at("chapAuthDiscovery").flag() || at.at("chapAuthSession").flag()) && !secret.is_set() {
        secret.required("");
    }
    if is_persistent && secret.is_set() {
        secret.require_all(&["name"]);
    }
    if initiator.is_set() {
        name(initiator.renamed("initiatorname"), unknown);
    }
}

fn fibre_channel(at: At<'_>) {
    let names = at.at("targetWWNs");
    let ids = at.at("wwids");
    let lun = at.at("lun");
    if names.is_empty() && ids.is_empty() {
        names.required("must specify either targetWWNs or wwids, but not both");
    }
    if !names.is_empty() && !ids.is_empty() {
        names.invalid("targetWWNs and wwids can not be specified simultaneously");
    }
    if !names.is_empty() {
        if lun.is_set() {
            lun.within(0, 255);
        } else {
            lun.required("lun is required if targetWWNs is specified");
        }
    }
}

fn quobyte(at: At<'_>) {
    const PAIRS: &str = "must be a host:port pair or multiple pairs separated by commas";
    let registry = at.at("registry");
    if registry.is_empty() {
        registry.required(PAIRS);
    } else if at.at("tenant").len() >= 65 {
        at.at("tenant").required("must be a UUID and may not exceed a length of 64 characters");
    } else {
        for pair in registry.text().split(',') {
            let is_pair = pair.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.starts_with('['));
            if !is_pair {
                registry.invalid(PAIRS);
            }
        }
    }
    at.require_all(&["volume"]);
}

fn azure_disk(at: At<'_>) {
    at.require_all(&["diskName", "diskURI"]);
    let caching = at.at("cachingMode");
    let kind = at.at("kind");
    let uri = at.at("diskURI");
    if caching.is_set() {
        caching.one_of(&["None", "ReadOnly", "ReadWrite"]);
    }
    if !kind.is_set() {
        return;
    }
    kind.one_of(&["Dedicated", "Managed", "Shared"]);
    let is_managed = kind.text() == "Managed";
    if is_managed && !uri.text().starts_with("/subscriptions/") {
        uri.unsupported(&[
            "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}",
        ]);
    }
    if !is_managed && !uri.text().starts_with("https://") {
        uri.unsupported(&["https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd"]);
    }
}

/// Validates the name of a CSI driver.
pub fn driver_name(at: At<'_>) {
    if !at.require() {
        return;
    }
    if at.len() > 63 {
        at.too_long(63);
    }
    at.each(formats::dns_subdomain(&at.text().to_lowercase()));
}

/// Validates a file mode.
pub fn mode(at: At<'_>) {
    if at.is_set() && !(0..=0o777).contains(&at.int()) {
        at.invalid("must be a number between 0 and 0777 (octal), both inclusive");
    }
}

fn keys(at: At<'_>) {
    mode(at.at("defaultMode"));
    at.at("items").items().for_each(key_to_path);
}

pub fn key_to_path(at: At<'_>) {
    at.require_all(&["key", "path"]);
    local_path(at.at("path"));
    mode(at.at("mode"));
}

/// Validates a file of a downward API volume. Errors are reported under `field_path`.
pub fn downward_file<'a>(file: At<'a>, field_path: At<'a>) {
    let path = file.at("path").under(field_path, "path");
    path.require();
    local_path(path);
    let field = file.at("fieldRef").under(field_path, "fieldRef");
    let resource = file.at("resourceFieldRef").under(field_path, "resourceFieldRef");
    if field.is_set() {
        const FIELDS: [&str; 5] =
            ["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];
        env::field(field, &FIELDS);
        if resource.is_set() {
            field_path.invalid_as("resource", "fieldRef and resourceFieldRef can not be specified simultaneously");
        }
    } else if resource.is_set() {
        env::resource_field(resource, true);
    } else {
        field_path.required("one of fieldRef and resourceFieldRef is required");
    }
    mode(file.at("mode").under(field_path, "mode"));
}

pub fn path_without_backsteps(at: At<'_>) {
    if at.text().split('/').any(|part| part == "..") {
        at.invalid("must not contain '..'");
    }
}

pub fn local_descending_path(at: At<'_>) {
    if at.text().starts_with('/') {
        at.invalid("must be a relative path");
    }
    path_without_backsteps(at);
}

/// Validates a relative path that neither contains a `..` segment nor starts with `..`.
pub fn local_path(at: At<'_>) {
    local_descending_path(at);
    if at.text().starts_with("..") && !at.text().starts_with("../") {
        at.invalid("must not start with '..'");
    }
}
