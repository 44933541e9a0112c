//! Decodes, defaults and validates the manifest of a static pod.

use std::{io, path::Path};

use api_types::{
    ApiObject, Json, Str,
    core::{Pod, PodPhase, PodStatus, TaintEffect, Toleration, TolerationOperator},
};
use schema::{Encoding, Object, ObjectExt, Strictness, validate::Change};

use crate::{
    manifest::documents,
    spec::{CONFIG_HASH, CONFIG_SOURCE, references::References},
};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("not a regular file")]
    NotFile,
    #[error("the file is larger than 10 MiB")]
    TooLarge,
    #[error("the file is not in UTF-8, or in UTF-16 with a byte order mark")]
    Encoding,
    #[error("the file is empty")]
    Empty,
    #[error("invalid YAML: {0}")]
    Yaml(#[from] Box<serde_saphyr::Error>),
    #[error("expected one object with kind \"Pod\" and apiVersion \"v1\", found kind {0:?} and apiVersion {1:?}")]
    Kind(String, String),
    #[error("invalid pod: {0}")]
    Schema(#[from] schema::DecodeError),
    #[error("invalid pod: {0}")]
    Type(#[from] api_types::DecodeError),
    #[error("invalid pod: metadata.name is required")]
    MissingName,
    #[error("invalid pod: metadata.uid may only have letters, digits and '-'")]
    InvalidUid,
    /// The validation errors, then the decoder's warnings, which may explain them.
    #[error("invalid pod: {}", .0.join("; "))]
    Invalid(Vec<String>),
    #[error("static pods may not reference {0}")]
    Reference(&'static str),
}

/// The pod, and warnings about what was ignored.
pub fn pod(bytes: &[u8], file: &Path, node: &str) -> Result<(Pod, Vec<String>), Error> {
    let text = host::text::decode(bytes).ok_or(Error::Encoding)?;
    let documents = documents(&text)?;
    let document = documents.first().ok_or(Error::Empty)?;
    let (pod, mut warnings) = from_document(document, "file", node, || uid(&text, document, file, node))?;
    if documents.len() > 1 {
        warnings.push(format!("only the first of {} YAML documents is used", documents.len()));
    }
    Ok((pod, warnings))
}

/// The pods of a response with a Pod or a PodList, and warnings. An empty response has no pods.
pub fn from_url(bytes: &[u8], url: &str, node: &str) -> Result<(Vec<Pod>, Vec<String>), Error> {
    let documents = documents(&host::text::decode(bytes).ok_or(Error::Encoding)?)?;
    let mut pods = Vec::new();
    let mut warnings = Vec::new();
    if documents.len() > 1 {
        warnings.push(format!("only the first of {} YAML documents is used", documents.len()));
    }
    let items = match documents.into_iter().next() {
        Some(list) if list["kind"] == "PodList" && list["apiVersion"] == "v1" => {
            // Taken for an empty list, such a response would stop all of the URL's pods.
            if !list["items"].is_array() && !list["items"].is_null() {
                return Err(Error::Invalid(vec!["the items of a PodList must be a list".to_owned()]));
            }
            let mut items = list.items("/items").to_vec();
            for fields in items.iter_mut().filter_map(Object::as_object_mut) {
                fields.entry("kind").or_insert("Pod".into());
                fields.entry("apiVersion").or_insert("v1".into());
            }
            items
        }
        document => document.into_iter().collect(),
    };
    for item in &items {
        let (pod, more) = from_document(item, "http", node, || hash(&format!("{item}host:{node}url:{url}")))?;
        pods.push(pod);
        warnings.extend(more);
    }
    Ok((pods, warnings))
}

fn from_document(
    document: &Object,
    source: &str,
    node: &str,
    default_uid: impl FnOnce() -> String,
) -> Result<(Pod, Vec<String>), Error> {
    if document["kind"] != "Pod" || document["apiVersion"] != "v1" {
        return Err(Error::Kind(document.text("/kind").into(), document.text("/apiVersion").into()));
    }
    let kind = schema::builtin("core/v1.Pod").expect("Pod is a built-in type");
    let decoded = schema::decode(document.to_string().as_bytes(), &kind, Encoding::Json, Strictness::Warn)?;
    let mut pod = Pod::from_json(&decoded.object)?;
    let mut warnings = decoded.warnings;
    if pod.name().is_empty() {
        return Err(Error::MissingName);
    }
    let uid = match pod.uid() {
        "" => default_uid(),
        // The uid becomes part of the paths of directories and cgroups.
        uid if uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') => uid.to_owned(),
        _ => return Err(Error::InvalidUid),
    };
    bind(&mut pod, &uid, source, node);
    // Defaults and validation are the API server's, which work on JSON.
    let mut json = pod.to_json();
    schema::defaults::apply(&mut json, &kind, schema::time::now());
    schema::defaults::static_pod_resources(&mut json);
    let pod = Pod::from_json(&json)?;
    if let Some(resource) = api_reference(&pod) {
        return Err(Error::Reference(resource));
    }
    let resource = schema::resource("", "v1", "pods").expect("pods are a built-in resource");
    let errors = Change { resource, subresource: "", new: &json, old: None }.validate();
    if !errors.is_empty() {
        return Err(Error::Invalid(errors.iter().map(ToString::to_string).chain(warnings).collect()));
    }
    warnings.extend(priority_warning(&pod).map(str::to_owned));
    Ok((pod, warnings))
}

/// The kubelet reads only `priority`, and the API server computes the mirror pod's from `priorityClassName`.
fn priority_warning(pod: &Pod) -> Option<&'static str> {
    match (pod.spec.priority, pod.spec.priority_class_name.as_str()) {
        (None, "") | (Some(2_000_001_000), "system-node-critical") => None,
        (None, _) => Some("priorityClassName is set without priority, so the kubelet does not use it"),
        (Some(_), "") => Some("priority is set without priorityClassName, so the mirror pod may be refused"),
        _ => Some("the priority is not that of system-node-critical, so the mirror pod may be preempted to no effect"),
    }
}

/// A new uid restarts the pod, so it must not change between releases. That is why the hash is of the document as the
/// YAML library reads it by default, before decoding and defaults.
fn uid(text: &str, document: &Object, file: &Path, node: &str) -> String {
    let plain: Option<Object> = serde_saphyr::from_str(text).ok();
    hash(&format!("{}host:{node}file:{}", plain.as_ref().unwrap_or(document), file.display()))
}

/// Upstream's `applyDefaults` in `pkg/kubelet/config`.
fn bind(pod: &mut Pod, uid: &str, source: &str, node: &str) {
    let metadata = &mut pod.metadata;
    if metadata.namespace.is_empty() {
        metadata.namespace = "default".into();
    }
    metadata.name = format!("{}-{}", metadata.name, node.to_lowercase()).into();
    metadata.uid = uid.into();
    metadata.annotations.extend([(CONFIG_HASH, uid), (CONFIG_SOURCE, source)]);
    // A manifest saved from `kubectl get` has a resource version, and the API server would refuse the mirror pod.
    metadata.resource_version = Str::default();
    pod.spec.node_name = node.into();
    // Static pods are not evicted when the node has problems.
    let no_execute =
        Toleration { operator: TolerationOperator::Exists, effect: TaintEffect::NoExecute, ..Toleration::default() };
    if !pod.spec.tolerations.contains(&no_execute) {
        pod.spec.tolerations.push(no_execute);
    }
    pod.status = PodStatus { phase: PodPhase::Pending, ..PodStatus::default() };
}

/// The first API resource that the pod refers to (upstream's `HasAPIObjectReference`).
fn api_reference(pod: &Pod) -> Option<&'static str> {
    fn first<const N: usize>(cases: [(bool, &'static str); N]) -> Option<&'static str> {
        cases.into_iter().find_map(|(used, resource)| used.then_some(resource))
    }
    let spec = &pod.spec;
    let of_containers = || spec.all_containers().map(References::of_container);
    let in_spec = first([
        (!spec.service_account_name.is_empty(), "serviceaccounts"),
        (!spec.image_pull_secrets.is_empty() || of_containers().any(|names| !names.secrets.is_empty()), "secrets"),
        (of_containers().any(|names| !names.config_maps.is_empty()), "configmaps"),
        (!spec.resource_claims.is_empty(), "resourceclaims"),
    ]);
    let in_volumes = spec.volumes.iter().filter_map(|volume| {
        first([
            (volume.config_map.is_some(), "configmaps"),
            (volume.secret.is_some(), "secrets"),
            (volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some(), "persistentvolumeclaims"),
            (volume.csi.is_some(), "csidrivers"),
        ])
    });
    let projected = spec.volumes.iter().filter_map(|volume| volume.projected.as_deref());
    let in_projections = projected.flat_map(|projected| &projected.sources).filter_map(|source| {
        first([
            (source.config_map.is_some(), "configmaps"),
            (source.secret.is_some(), "secrets"),
            (source.service_account_token.is_some(), "serviceaccounts"),
            (source.cluster_trust_bundle.is_some(), "clustertrustbundles"),
            (source.pod_certificate.is_some(), "podcertificates"),
        ])
    });
    in_spec.into_iter().chain(in_volumes).chain(in_projections).next()
}

/// FNV-1a in 128 bits, in hexadecimal digits.
fn hash(text: &str) -> String {
    const START: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
    let hash = text.bytes().fold(START, |hash, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME));
    format!("{hash:032x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: &str = "\
apiVersion: v1
kind: Pod
metadata:
  name: web
spec:
  hostNetwork: true
  containers:
  - name: c
    image: i
    env: [{name: A, value: '8080'}]
    args:
    - |
      grüße
    resources: {limits: {cpu: 0.5}}
  volumes:
  - {name: v, downwardAPI: {defaultMode: 256}}
";

    fn read(bytes: impl AsRef<[u8]>) -> Result<(Pod, Vec<String>), Error> {
        pod(bytes.as_ref(), Path::new("/etc/kubernetes/manifests/web.yaml"), "n1")
    }

    #[test]
    fn the_uid_is_that_of_earlier_releases() {
        assert_eq!(read(POD).unwrap().0.uid(), "a718c651eb7d75b32834df0dc201b3e9");
    }

    #[test]
    fn the_same_pod_however_it_is_saved() {
        let (expected, _) = read(POD).unwrap();
        assert_eq!(expected.spec.containers[0].resources.limits.get("cpu").unwrap().to_string(), "500m");
        let marked = format!("\u{feff}{}", POD.replace('\n', "\r\n"));
        let json = serde_json::to_string_pretty(&documents(POD).unwrap()[0]).unwrap().replace("  ", "\t");
        for bytes in [
            marked.clone().into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            POD.replace('\n', "\r").into(),
            format!("# comment\n---\n{POD}---\n# nothing\n").into(),
            format!("{POD}...\n").into(),
            format!("\u{feff}{json}").into(),
            POD.replace("true", "yes").into(),
            POD.replace("true", "On").into(),
            POD.replace("256", "0400").into(),
            POD.replace("256", "0x100").into(),
            POD.replace("image: i", "image: old\n    image: i").into(),
            POD.replace("image: i", "<<: {image: i}\n    command:").into(),
        ] {
            let shown = String::from_utf8_lossy(&bytes).into_owned();
            let (pod, warnings) = read(bytes).unwrap_or_else(|error| panic!("{error}: {shown}"));
            assert_eq!((&pod.spec, warnings), (&expected.spec, vec![]), "{shown}");
        }
    }

    #[test]
    fn a_priority_that_the_mirror_pod_cannot_match_gets_a_warning() {
        let warnings = |fields: &str| read(format!("{POD}{fields}")).unwrap().1;
        assert!(warnings("  priority: 7\n")[0].contains("without priorityClassName"));
        assert!(warnings("  priorityClassName: high\n")[0].contains("without priority,"));
        assert!(warnings("  priority: 7\n  priorityClassName: high\n")[0].contains("preempted"));
        assert!(warnings("  priority: 2000001000\n  priorityClassName: system-node-critical\n").is_empty());
    }

    #[test]
    fn what_is_ignored_is_named() {
        assert_eq!(read(format!("{POD}---\n{POD}")).unwrap().1, ["only the first of 2 YAML documents is used"]);
        assert_eq!(read(POD.replace("hostNetwork", "hostnetwork")).unwrap().1, ["unknown field \"spec.hostnetwork\""]);
    }

    #[test]
    fn errors_name_the_cause() {
        let changed = |from, to| POD.replace(from, to).into_bytes();
        for (bytes, cause) in [
            (Vec::new(), "empty"),
            ("# comment\n".into(), "empty"),
            (POD.chars().map(|character| character as u8).collect(), "UTF-8"),
            (POD.encode_utf16().flat_map(u16::to_le_bytes).collect(), "byte order mark"),
            (changed("  name: web", "\tname: web"), "line 4"),
            (changed("kind: Pod", "kind: pod"), "found kind \"pod\""),
            ("{kind: List, apiVersion: v1, items: []}".into(), "found kind \"List\""),
            ("- kind: Pod".into(), "expected one object"),
            (changed("'8080'", "8080"), "env.value"),
            (changed("'8080'", "no"), "env.value"),
            (changed("true", "'true'"), "hostNetwork"),
            (changed("  name: web", "  - web"), "metadata"),
            (changed("name: web", "name: Web"), "metadata.name"),
            (changed("name: web", "name: web\n  uid: ../x"), "metadata.uid"),
            (changed("image:", "Image:"), "unknown field \"spec.containers[0].Image\""),
            (changed("hostNetwork: true", "restartPolicy: never"), "spec.restartPolicy"),
            (changed("hostNetwork: true", "serviceAccount: a"), "serviceaccounts"),
        ] {
            let error = read(bytes).unwrap_err().to_string();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
