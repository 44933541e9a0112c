//! Validation of a container's `volumeMounts` and `volumeDevices`.

use std::collections::HashSet;

use super::volume::{Volumes, local_descending_path, path_without_backsteps};
use crate::validate::at::At;

pub fn mounts(container: At<'_>, volumes: &Volumes<'_>) {
    let list = container.at("volumeMounts");
    let devices = container.at("volumeDevices");
    let mut paths: HashSet<&str> = HashSet::new();
    let device_names = devices.texts_of("name");
    let device_paths = devices.texts_of("devicePath");
    for mount in list.items() {
        let name = mount.at("name");
        let path = mount.at("mountPath");
        name.require();
        if !volumes.contains_key(name.text()) {
            name.not_found(name.text(), "");
        }
        path.require();
        if !paths.insert(path.text()) {
            path.invalid("must be unique");
        }
        if device_names.contains(name.text()) {
            name.invalid("must not already exist in volumeDevices");
        }
        if device_paths.contains(path.text()) {
            path.invalid("must not already exist as a path in volumeDevices");
        }
        // From here on, upstream's field paths mostly omit the index of the mount.
        let below = mount.at("subPath");
        let expression = mount.at("subPathExpr");
        if !below.is_empty() {
            local_descending_path(below.under(list, "subPath"));
        }
        if !expression.is_empty() {
            if !below.is_empty() {
                expression.invalid("subPathExpr and subPath are mutually exclusive");
            }
            local_descending_path(expression.under(list, "subPathExpr"));
        }
        let propagation = mount.at("mountPropagation").under(list, "mountPropagation");
        if propagation.is_set() {
            propagation.one_of(&["Bidirectional", "HostToContainer", "None"]);
            if propagation.text() == "Bidirectional" && !container.at("securityContext").at("privileged").flag() {
                propagation.forbidden("Bidirectional mount propagation is available only to privileged containers");
            }
        }
        let read_only = mount.at("recursiveReadOnly").under(list, "recursiveReadOnly");
        match read_only.text() {
            "Disabled" => {}
            "Enabled" | "IfPossible" => {
                if !mount.at("readOnly").flag() {
                    read_only.forbidden("may only be specified when readOnly is true");
                }
                if !["", "None"].contains(&propagation.text()) {
                    read_only.forbidden("may only be specified when mountPropagation is None or not specified");
                }
            }
            _ if !read_only.is_set() => {}
            _ => read_only.unsupported(&["Disabled", "Enabled", "IfPossible"]),
        }
    }
}

pub fn devices(container: At<'_>, volumes: &Volumes<'_>) {
    let list = container.at("volumeDevices");
    let mounts = container.at("volumeMounts");
    let mut names: HashSet<&str> = HashSet::new();
    let mut paths: HashSet<&str> = HashSet::new();
    if list.is_empty() {
        return;
    }
    let mount_names = mounts.texts_of("name");
    let mount_paths = mounts.texts_of("mountPath");
    for device in list.items() {
        let name = device.at("name");
        let path = device.at("devicePath");
        name.require();
        if names.contains(name.text()) {
            name.invalid("must be unique");
        }
        match volumes.get(name.text()) {
            Some(volume) if !volume.at("persistentVolumeClaim").is_set() && !volume.at("ephemeral").is_set() => {
                name.invalid("can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode");
            }
            Some(_) => {}
            None => name.not_found(name.text(), ""),
        }
        path.require();
        if paths.contains(path.text()) {
            path.invalid("must be unique");
        }
        let before = path.count();
        path_without_backsteps(path);
        if path.count() > before {
            path.truncate(before);
            path.invalid("can not contain backsteps ('..')");
        } else {
            paths.insert(path.text());
        }
        if mount_names.contains(name.text()) {
            name.invalid("must not already exist in volumeMounts");
        }
        if mount_paths.contains(path.text()) {
            path.invalid("must not already exist as a path in volumeMounts");
        }
        if !name.is_empty() {
            names.insert(name.text());
        }
    }
}
