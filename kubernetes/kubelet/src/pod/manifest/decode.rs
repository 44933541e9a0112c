//! From the bytes of a manifest to a valid pod of this node.

use std::{io, path::Path};

use schema::{Encoding, Object, ObjectExt, Strictness, validate::Change};
use serde_json::json;
use serde_saphyr::options::DuplicateKeyPolicy;

use super::{HASH, SOURCE};
use crate::pod::{environment, spec};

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
    Type(#[from] schema::DecodeError),
    #[error("invalid pod: {0}")]
    Invalid(String),
    #[error("static pods may not reference {0}")]
    Reference(&'static str),
}

/// The pod, and warnings about what was ignored.
pub fn pod(bytes: &[u8], file: &Path, node: &str) -> Result<(Object, Vec<String>), Error> {
    let text = text(bytes).ok_or(Error::Encoding)?;
    let documents = documents(&text)?;
    let document = documents.first().ok_or(Error::Empty)?;
    if document["kind"] != "Pod" || document["apiVersion"] != "v1" {
        return Err(Error::Kind(document.text("/kind").into(), document.text("/apiVersion").into()));
    }
    let kind = schema::builtin("core/v1.Pod").expect("Pod is a built-in type");
    let decoded = schema::decode(document.to_string().as_bytes(), &kind, Encoding::Json, Strictness::Warn)?;
    let (mut pod, mut warnings) = (decoded.object, decoded.warnings);
    if documents.len() > 1 {
        warnings.push(format!("only the first of {} YAML documents is used", documents.len()));
    }
    if pod.name().is_empty() {
        return Err(Error::Invalid("metadata.name is required".into()));
    }
    let uid = match pod.uid() {
        "" => uid(&text, document, file, node),
        // It names directories and cgroups.
        uid if uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') => uid.to_owned(),
        _ => return Err(Error::Invalid("metadata.uid may only have letters, digits and '-'".into())),
    };
    bind(&mut pod, &uid, node);
    schema::defaults::apply(&mut pod, &kind, schema::time::now());
    if let Some(what) = needs(&pod) {
        return Err(Error::Reference(what));
    }
    let resource = schema::resource("", "v1", "pods").expect("pods are a built-in resource");
    let faults = Change { resource, subresource: "", new: &pod, old: None }.faults();
    if !faults.is_empty() {
        let all: Vec<String> = faults.iter().map(ToString::to_string).chain(warnings).collect();
        return Err(Error::Invalid(all.join("; ")));
    }
    Ok((pod, warnings))
}

fn text(bytes: &[u8]) -> Option<String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks::<2>();
        String::from_utf16(&pairs.iter().copied().map(unit).collect::<Vec<_>>()).ok().filter(|_| rest.is_empty())
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8(rest.to_vec()).ok(),
    };
    text.filter(|text| !text.contains('\0'))
}

/// YAML 1.1 as upstream reads it: `yes` is true, `0644` is octal, and the last of two equal keys counts.
fn documents(text: &str) -> Result<Vec<Object>, Error> {
    if let Ok(document) = serde_json::from_str(text) {
        return Ok(vec![document]);
    }
    let mut options = serde_saphyr::options! {};
    options.legacy_octal_numbers = true;
    options.duplicate_keys = DuplicateKeyPolicy::LastWins;
    options.with_snippet = false;
    Ok(serde_saphyr::from_multiple_with_options(text, options).map_err(Box::new)?)
}

/// A new uid restarts the pod, so it must not change between releases. That is why the hash is of the document as the
/// YAML library reads it by default, before decoding and defaults.
fn uid(text: &str, document: &Object, file: &Path, node: &str) -> String {
    let plain: Option<Object> = serde_saphyr::from_str(text).ok();
    hash(&format!("{}host:{node}file:{}", plain.as_ref().unwrap_or(document), file.display()))
}

fn bind(pod: &mut Object, uid: &str, node: &str) {
    if pod.namespace().is_empty() {
        pod["metadata"]["namespace"] = "default".into();
    }
    pod["metadata"]["name"] = format!("{}-{}", pod.name(), node.to_lowercase()).into();
    pod["metadata"]["uid"] = uid.into();
    pod["metadata"]["annotations"][HASH] = uid.into();
    pod["metadata"]["annotations"][SOURCE] = "file".into();
    if let Some(metadata) = pod["metadata"].as_object_mut() {
        // A manifest saved from `kubectl get` has it, and the API server would refuse the mirror pod.
        metadata.remove("resourceVersion");
    }
    pod["spec"]["nodeName"] = node.into();
    // The node's troubles do not drive them away.
    let everything = json!({"operator": "Exists", "effect": "NoExecute"});
    match pod["spec"]["tolerations"].as_array_mut() {
        Some(tolerations) if tolerations.contains(&everything) => {}
        Some(tolerations) => tolerations.push(everything),
        None => pod["spec"]["tolerations"] = json!([everything]),
    }
    pod["status"] = json!({"phase": "Pending"});
}

/// What only the API server could give.
fn needs(pod: &Object) -> Option<&'static str> {
    if !pod.text("/spec/serviceAccountName").is_empty() {
        return Some("serviceaccounts");
    }
    let (config_maps, secrets): (Vec<_>, Vec<_>) =
        spec::containers(pod).map(|(_, container)| environment::references(container)).unzip();
    if !pod.items("/spec/imagePullSecrets").is_empty() || !secrets.concat().is_empty() {
        return Some("secrets");
    }
    if !config_maps.concat().is_empty() {
        return Some("configmaps");
    }
    if !pod.items("/spec/resourceClaims").is_empty() {
        return Some("resourceclaims");
    }
    let volumes = pod.items("/spec/volumes");
    let sources = volumes.iter().flat_map(|volume| volume.items("/projected/sources"));
    let kinds = [
        ("configMap", "configmaps"),
        ("secret", "secrets"),
        ("persistentVolumeClaim", "persistentvolumeclaims"),
        ("ephemeral", "persistentvolumeclaims"),
        ("csi", "csidrivers"),
        ("serviceAccountToken", "serviceaccounts"),
        ("clusterTrustBundle", "clustertrustbundles"),
        ("podCertificate", "podcertificates"),
    ];
    let mut all = volumes.iter().chain(sources);
    all.find_map(|source| kinds.iter().find(|(kind, _)| source.get(*kind).is_some()).map(|(_, what)| *what))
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

    fn read(bytes: impl AsRef<[u8]>) -> Result<(Object, Vec<String>), String> {
        pod(bytes.as_ref(), Path::new("/etc/kubernetes/manifests/web.yaml"), "n1").map_err(|error| error.to_string())
    }

    #[test]
    fn the_uid_is_that_of_earlier_releases() {
        assert_eq!(read(POD).unwrap().0.uid(), "a718c651eb7d75b32834df0dc201b3e9");
    }

    #[test]
    fn the_same_pod_however_it_is_saved() {
        let (expected, _) = read(POD).unwrap();
        assert_eq!(expected.text("/spec/containers/0/resources/limits/cpu"), "500m");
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
            assert_eq!((&pod["spec"], warnings), (&expected["spec"], vec![]), "{shown}");
        }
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
            let error = read(bytes).unwrap_err();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
