//! The Container Device Interface for runtimes without it: containerd 1.6, and 1.7 unless `enable_cdi` is set.
//!
//! Such a runtime ignores CDI devices, and the container would run without them. So their specs are translated to
//! plain CRI fields, and an edit that CRI cannot express is an error.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use schema::{Object, ObjectExt};

use super::ContainerEdits;
use crate::runtime::cri;

/// The directories of CDI specs, from the highest priority to the lowest.
pub const DIRECTORIES: [&str; 2] = ["/var/run/cdi", "/etc/cdi"];
/// Older plugins list their CDI devices in annotations with this prefix.
const ANNOTATION_PREFIX: &str = "cdi.k8s.io/";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("unresolvable CDI device {device}: no spec has it{}", unreadable.concat())]
    Unresolvable { device: String, unreadable: Vec<String> },
    #[error(
        "CDI device {device} has {edit}, which needs CDI in the container runtime: use containerd 2, or set \
         enable_cdi = true in the CRI section of containerd 1.7's configuration"
    )]
    NeedsRuntime { device: String, edit: String },
}

pub fn is_used(edits: &ContainerEdits) -> bool {
    !edits.cdi_devices.is_empty() || edits.annotations.keys().any(|key| key.starts_with(ANNOTATION_PREFIX))
}

/// Replaces the CDI devices in `edits` by what their specs contain.
pub fn resolve(edits: &mut ContainerEdits, directories: &[impl AsRef<Path>]) -> Result<(), Error> {
    let mut names = std::mem::take(&mut edits.cdi_devices);
    let annotated = edits.annotations.iter().filter(|(key, _)| key.starts_with(ANNOTATION_PREFIX));
    names.extend(annotated.flat_map(|(_, list)| list.split(',')).map(str::to_owned));
    let (specs, unreadable) = read_specs(directories);
    let mut used_specs = BTreeSet::new();
    for name in names {
        let found = name.split_once('=').and_then(|(kind, short)| {
            specs.iter().enumerate().filter(|(_, spec)| spec.text("/kind") == kind).find_map(|(index, spec)| {
                Some((index, spec.items("/devices").iter().find(|device| device.text("/name") == short)?))
            })
        });
        let Some((index, device)) = found else { return Err(Error::Unresolvable { device: name, unreadable }) };
        let common = used_specs.insert(index).then(|| &specs[index]);
        for owner in common.into_iter().chain([device]) {
            add(edits, &owner["containerEdits"]).map_err(|edit| Error::NeedsRuntime { device: name.clone(), edit })?;
        }
    }
    Ok(())
}

/// Returns the specs in the order of their priority, and a remark about each file that cannot be read.
fn read_specs(directories: &[impl AsRef<Path>]) -> (Vec<Object>, Vec<String>) {
    let mut specs = Vec::new();
    let mut unreadable = Vec::new();
    for directory in directories {
        let files = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
        for path in files.filter(|path| path.is_file()).collect::<BTreeSet<PathBuf>>() {
            let parse: fn(&str) -> Result<Object, String> = match path.extension().and_then(|end| end.to_str()) {
                Some("json") => |text| serde_json::from_str(text).map_err(|error| error.to_string()),
                Some("yaml") => |text| serde_saphyr::from_str(text).map_err(|_| "invalid YAML".to_owned()),
                _ => continue,
            };
            let text = fs::read_to_string(&path).map_err(|error| error.to_string());
            match text.and_then(|text| parse(text.trim_start_matches('\u{feff}'))) {
                Ok(spec) => specs.push(spec),
                Err(error) => unreadable.push(format!("; {}: {error}", path.display())),
            }
        }
    }
    (specs, unreadable)
}

/// The error describes an edit that CRI cannot express.
fn add(edits: &mut ContainerEdits, from_spec: &Object) -> Result<(), String> {
    let is_set = |value: &Object| !value.is_null() && value.as_array().is_none_or(|list| !list.is_empty());
    let mut fields = from_spec.as_object().into_iter().flatten().filter(|(_, value)| is_set(value));
    if let Some((field, _)) = fields.find(|(field, _)| !["env", "deviceNodes", "mounts"].contains(&field.as_str())) {
        return Err(field.clone());
    }
    let variables = from_spec.items("/env").iter().filter_map(|variable| variable.as_str()?.split_once('='));
    edits.cdi_envs.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
    for node in from_spec.items("/deviceNodes") {
        edits.devices.push(device(node)?);
    }
    for entry in from_spec.items("/mounts") {
        edits.mounts.push(mount(entry)?);
    }
    Ok(())
}

/// CRI can only copy a device node that the host has, with its numbers, owner and mode.
fn device(node: &Object) -> Result<cri::Device, String> {
    let or = |pointer, default| Some(node.text(pointer)).filter(|text| !text.is_empty()).unwrap_or(default);
    let path = node.text("/path");
    let host_path = or("/hostPath", node.text("/path"));
    let is_like_host = fs::metadata(host_path).is_ok_and(|found| {
        let major = rustix::fs::major(found.rdev());
        let minor = rustix::fs::minor(found.rdev());
        let actual = [("/major", major), ("/minor", minor), ("/uid", found.uid()), ("/gid", found.gid())];
        actual.into_iter().all(|(field, actual)| node.int(field).is_none_or(|wanted| wanted == i64::from(actual)))
            && node.int("/fileMode").is_none_or(|mode| mode & 0o777 == i64::from(found.mode() & 0o777))
    });
    if !is_like_host {
        return Err(format!("the device node {path} that is not a copy of the host's {host_path}"));
    }
    let permissions = or("/permissions", "rwm").into();
    Ok(cri::Device { container_path: path.into(), host_path: host_path.into(), permissions })
}

fn mount(entry: &Object) -> Result<cri::Mount, String> {
    let container_path = entry.text("/containerPath").into();
    let host_path = entry.text("/hostPath").into();
    let mut mount = cri::Mount { container_path, host_path, ..Default::default() };
    if !matches!(entry.text("/type"), "" | "bind" | "none") {
        return Err(format!("a mount of the type {}", entry.text("/type")));
    }
    for option in entry.items("/options").iter().filter_map(Object::as_str) {
        match option {
            "ro" => mount.readonly = true,
            "rslave" => mount.propagation = cri::MountPropagation::PropagationHostToContainer.into(),
            "rshared" => mount.propagation = cri::MountPropagation::PropagationBidirectional.into(),
            "rw" | "bind" | "rbind" | "private" | "rprivate" => {}
            _ => return Err(format!("a mount with the option {option}")),
        }
    }
    Ok(mount)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn resolved(directories: &[&Path], names: &[&str]) -> Result<ContainerEdits, String> {
        let cdi_devices = names.iter().map(|name| name.to_string()).collect();
        let mut edits = ContainerEdits { cdi_devices, ..ContainerEdits::default() };
        resolve(&mut edits, directories).map_err(|error| error.to_string())?;
        Ok(edits)
    }

    #[test]
    fn specs_become_cri_fields_or_errors() {
        let dynamic = tempfile::tempdir().unwrap();
        let fixed = tempfile::tempdir().unwrap();
        let device = |name: &str, edits: Object| json!({"name": name, "containerEdits": edits});
        let spec = json!({"kind": "a.example/gpu", "containerEdits": {"env": ["ALL=1", "GPU=none"]}, "devices": [
            device("0", json!({
                "env": ["GPU=a=b"],
                "deviceNodes": [{"path": "/dev/gpu", "hostPath": "/dev/null", "major": 1, "minor": 3}],
                "mounts": [{"hostPath": "/h", "containerPath": "/c", "options": ["ro", "bind"]}],
                "hooks": [],
            })),
            device("hook", json!({"hooks": [{"path": "/bin/true"}]})),
            device("other", json!({"deviceNodes": [{"path": "/dev/null", "major": 1, "minor": 1}]})),
            device("nosuid", json!({"mounts": [{"hostPath": "/h", "containerPath": "/c", "options": ["nosuid"]}]})),
        ]});
        fs::write(dynamic.path().join("a.json"), spec.to_string()).unwrap();
        fs::write(dynamic.path().join("broken.json"), "{").unwrap();
        let yaml = "kind: a.example/gpu\r\ndevices:\r\n- {name: \"0\", containerEdits: {env: [GPU=hidden]}}\r\n\
                    - {name: \"1\", containerEdits: {env: [SECOND=1]}}\r\n";
        fs::write(fixed.path().join("a.yaml"), yaml).unwrap();
        let directories = [dynamic.path(), fixed.path()];

        let edits = resolved(&directories, &["a.example/gpu=0", "a.example/gpu=1"]).unwrap();
        assert_eq!(json!(edits.cdi_envs), json!({"ALL": "1", "GPU": "a=b", "SECOND": "1"}));
        assert_eq!((edits.devices[0].host_path.as_str(), edits.devices[0].permissions.as_str()), ("/dev/null", "rwm"));
        assert!(edits.mounts[0].readonly && edits.cdi_devices.is_empty());

        for (name, cause) in [
            ("a.example/gpu=hook", "has hooks, which needs CDI in the container runtime"),
            ("a.example/gpu=other", "not a copy of the host's /dev/null"),
            ("a.example/gpu=nosuid", "the option nosuid"),
            ("a.example/gpu=7", "broken.json"),
            ("nonsense", "unresolvable CDI device nonsense"),
        ] {
            let error = resolved(&directories, &[name]).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
