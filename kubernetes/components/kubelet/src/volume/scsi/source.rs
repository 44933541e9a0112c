//! A pod's iscsi or fc volume. The API's validation lets through text that would be an option or a path for iscsiadm.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use api_types::{
    ApiObject, Str,
    core::{self, FCVolumeSource, Pod},
};

use super::{
    Error, fc, iscsi,
    records::{Address, Disk},
};
use crate::{
    objects::is_object_name,
    volume::{claim::Persistent, selinux},
};

pub const ISCSI_PREFIX: &str = "kubernetes.io/iscsi/";
pub const FC_PREFIX: &str = "kubernetes.io/fc/";
const ISCSI_PORT: u16 = 3260;
/// The longest iSCSI name, from RFC 7143.
const MAX_NAME_LENGTH: usize = 223;
/// The longest DNS name, with its final dot.
const MAX_HOST_LENGTH: usize = 254;
/// The types that a pod may name. Others, such as `proc` and `devtmpfs`, ignore the disk and would give it the node's files.
const INLINE_FS_TYPES: [&str; 9] = ["", "ext2", "ext3", "ext4", "xfs", "btrfs", "vfat", "gfs2", "ocfs2"];

#[derive(Clone, Debug)]
pub struct Volume {
    pub(super) disk: Disk,
    /// The name of the volume's directory. For a claim it is the name of the PersistentVolume.
    pub name: String,
    pub(super) fs_type: Str,
    pub(super) mount_options: Vec<String>,
    pub(super) read_only: bool,
    pub(super) block: bool,
    /// `None` for an inline volume, and on a node without SELinux.
    pub(super) selinux: Option<selinux::Wanted>,
    pub chap: Option<Chap>,
}

/// The Secret with the CHAP credentials, and what they are for.
#[derive(Clone, Debug)]
pub struct Chap {
    pub namespace: Str,
    pub secret: Str,
    pub(super) discovery: bool,
    pub(super) session: bool,
}

/// The inline and the persistent iSCSI source are two types with the same fields.
macro_rules! iscsi_parts {
    ($source:expr, $namespace:expr) => {{
        let source = $source;
        let portals = std::iter::once(&source.target_portal).chain(&source.portals);
        let initiator = source.initiator_name.as_ref().and_then(Str::non_empty);
        let lun = iscsi_lun(portals, &source.iqn, source.lun, &source.iscsi_interface, initiator)?;
        let name = format!("{ISCSI_PREFIX}{}:{}:{}", source.target_portal, source.iqn, source.lun);
        let chap = (source.chap_auth_discovery || source.chap_auth_session).then(|| Chap {
            namespace: $namespace.into(),
            secret: source.secret_ref.as_ref().map(|secret| secret.name.clone()).unwrap_or_default(),
            discovery: source.chap_auth_discovery,
            session: source.chap_auth_session,
        });
        (Disk { name, address: Address::Iscsi(lun) }, source.fs_type.clone(), source.read_only, chap)
    }};
}

impl Volume {
    /// `None` for a volume of another type.
    pub fn of(pod: &Pod, volume: &core::Volume, persistent: Option<&Persistent>) -> Result<Option<Self>, Error> {
        let spec = persistent.map(|persistent| &persistent.spec);
        let (disk, fs_type, read_only, chap) = if let Some(source) = &volume.iscsi {
            iscsi_parts!(source, pod.namespace())
        } else if let Some(source) = spec.and_then(|spec| spec.iscsi.as_ref()) {
            let namespace = source.secret_ref.as_ref().and_then(|secret| secret.namespace.non_empty());
            iscsi_parts!(source, namespace.unwrap_or(pod.namespace()))
        } else if let Some(source) = spec.map_or(&volume.fc, |spec| &spec.fc) {
            (fc_disk(source), source.fs_type.clone(), source.read_only, None)
        } else {
            return Ok(None);
        };
        if let Some(name) =
            chap.iter().flat_map(|chap| [&chap.namespace, &chap.secret]).find(|name| !is_object_name(name))
        {
            return Err(invalid(name, "a valid name in secretRef"));
        }
        if persistent.is_none() && !INLINE_FS_TYPES.contains(&fs_type.as_str()) {
            return Err(invalid(&fs_type, "a supported fsType for an inline volume"));
        }
        let name = persistent.map_or(volume.name.as_str(), |persistent| &persistent.name).to_owned();
        // They would share a directory, and the second would get the disk of the first.
        let is_namesake = |other: &core::Volume| other.name == *name && (other.iscsi.is_some() || other.fc.is_some());
        if persistent.is_some() && pod.spec.volumes.iter().any(is_namesake) {
            return Err(Error::NameConflict(name));
        }
        let mount_options = persistent.map(|persistent| persistent.mount_options.clone()).unwrap_or_default();
        let read_only = read_only
            || persistent.is_some_and(|persistent| persistent.never_written)
            || mount_options.iter().flat_map(|options| options.split(',')).any(|option| option == "ro");
        let block = persistent.is_some_and(Persistent::is_block);
        let selinux = persistent.and_then(|persistent| persistent.selinux.clone());
        Ok(Some(Self { disk, name, fs_type, mount_options, read_only, block, selinux, chap }))
    }
}

fn iscsi_lun<'a>(
    portals: impl Iterator<Item = &'a Str>,
    target: &str,
    number: i32,
    interface: &str,
    initiator: Option<&str>,
) -> Result<iscsi::Lun, Error> {
    let mut addresses = Vec::new();
    let mut hosts = BTreeMap::new();
    for portal in portals {
        match parse_portal(portal) {
            Some(address) if addresses.contains(&address) => {}
            Some(address) => addresses.push(address),
            None => drop(hosts.insert(parse_host(portal)?, None)),
        }
    }
    Ok(iscsi::Lun {
        portals: addresses,
        hosts,
        target: checked(target, "a valid iSCSI name")?,
        number,
        interface: checked(if interface.is_empty() { "default" } else { interface }, "a valid iSCSI interface")?,
        initiator: initiator.map(|name| checked(name, "a valid iSCSI name")).transpose()?,
    })
}

fn parse_portal(portal: &str) -> Option<SocketAddr> {
    let host = portal.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(portal);
    portal.parse().ok().or_else(|| Some(SocketAddr::new(host.parse::<IpAddr>().ok()?, ISCSI_PORT)))
}

/// Returns `NAME:PORT`. iscsiadm gets only the address that it resolves to.
fn parse_host(portal: &str) -> Result<String, Error> {
    let (name, port) = portal.split_once(':').map_or((portal, Ok(ISCSI_PORT)), |(name, port)| (name, port.parse()));
    let is_name = name.len() <= MAX_HOST_LENGTH
        && name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter));
    match port {
        Ok(port) if is_name => Ok(format!("{name}:{port}")),
        _ => Err(invalid(portal, "an IP address or a host name with an optional port")),
    }
}

/// iscsiadm uses these names as file names, and writes them into its records.
fn checked(name: &str, expected: &'static str) -> Result<String, Error> {
    let is_valid = name.len() <= MAX_NAME_LENGTH
        && name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-.:_@+".contains(letter));
    if is_valid { Ok(name.to_owned()) } else { Err(invalid(name, expected)) }
}

/// WWNs and WWIDs need no check: they are only compared with the names in a directory.
fn fc_disk(source: &FCVolumeSource) -> Disk {
    let listed = |names: &[Str]| names.iter().map(Str::as_str).collect::<Vec<_>>().join(" ");
    let (name, lun) = match source.lun.filter(|_| !source.target_wwns.is_empty()) {
        Some(number) => {
            let wwns = source.target_wwns.iter().map(|wwn| wwn.to_ascii_lowercase()).collect();
            (format!("[{}]:{number}", listed(&source.target_wwns)), fc::Lun::AtPorts { wwns, number })
        }
        None => {
            let wwids = source.wwids.iter().map(|wwid| wwid.replace(' ', "_")).collect();
            (format!("[{}]", listed(&source.wwids)), fc::Lun::Wwids(wwids))
        }
    };
    Disk { name: format!("{FC_PREFIX}{name}"), address: Address::Fc(lun) }
}

fn invalid(value: &str, expected: &'static str) -> Error {
    Error::Invalid { value: value.to_owned(), expected }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::spec::fixture;

    fn name_of(volume: Value) -> Result<String, Error> {
        let pod: Pod = fixture(json!({"metadata": {"namespace": "n"}}));
        Ok(Volume::of(&pod, &fixture(volume), None)?.unwrap().disk.name)
    }

    fn iscsi_with(field: &str, value: Value) -> Result<String, Error> {
        let mut source = json!({"targetPortal": "192.0.2.1", "iqn": "iqn.2026-01.a:b", "lun": 3});
        source["chapAuthSession"] = true.into();
        source["secretRef"] = json!({"name": "chap"});
        source[field] = value;
        name_of(json!({"iscsi": source}))
    }

    #[test]
    fn disks_have_upstreams_names() {
        assert_eq!(iscsi_with("lun", json!(4)).unwrap(), "kubernetes.io/iscsi/192.0.2.1:iqn.2026-01.a:b:4");
        let fc = |source: Value| name_of(json!({"fc": source})).unwrap();
        assert_eq!(fc(json!({"targetWWNs": ["5A", "5b"], "lun": 0})), "kubernetes.io/fc/[5A 5b]:0");
        assert_eq!(fc(json!({"wwids": ["36"]})), "kubernetes.io/fc/[36]");
    }

    /// The id names a disk's record and its users' markers, which outlast an upgrade.
    #[test]
    fn a_record_of_the_first_release_keeps_its_id() {
        let name = "kubernetes.io/iscsi/192.0.2.1:iqn.a:3";
        let lun = json!({"portals": ["192.0.2.1:3260"], "target": "iqn.a", "number": 3, "interface": "default", "initiator": null});
        let record = json!({"name": name, "address": {"iscsi": lun}});
        let disk: Disk = serde_json::from_value(record.clone()).unwrap();
        assert_eq!((disk.id(), json!(disk)), ("f39051d9a8e34f2d2bc4be92".into(), record));
    }

    #[test]
    fn a_pod_cannot_mount_a_file_system_of_the_node() {
        assert!(iscsi_with("fsType", json!("xfs")).is_ok());
        for fs_type in ["proc", "sysfs", "devtmpfs", "cgroup2"] {
            assert!(matches!(iscsi_with("fsType", json!(fs_type)), Err(Error::Invalid { .. })), "{fs_type}");
            assert!(name_of(json!({"fc": {"wwids": ["36"], "fsType": fs_type}})).is_err(), "{fs_type}");
        }
    }

    #[test]
    fn a_portal_has_a_default_port() {
        for (portal, address) in
            [("192.0.2.1:1", "192.0.2.1:1"), ("[fd00::1]", "[fd00::1]:3260"), ("fd00::1", "[fd00::1]:3260")]
        {
            assert_eq!(parse_portal(portal).unwrap().to_string(), address);
        }
        assert_eq!(["san.example", "san:1"].map(|portal| parse_host(portal).unwrap()), ["san.example:3260", "san:1"]);
        assert!(["", ":1", "san:", "san:65536", "[san]:1"].iter().all(|portal| parse_host(portal).is_err()));
    }

    #[test]
    fn no_field_becomes_an_option_or_a_path() {
        for text in ["--logoutall=all", "iqn.2026-01.a:../../b", "a\nnode.startup = automatic", "a,b", ".."] {
            for field in ["targetPortal", "iqn", "iscsiInterface", "initiatorName"] {
                assert!(matches!(iscsi_with(field, json!(text)), Err(Error::Invalid { .. })), "{field}: {text}");
            }
            assert!(iscsi_with("portals", json!([text])).is_err(), "{text}");
            assert!(iscsi_with("secretRef", json!({"name": text})).is_err(), "{text}");
        }
    }
}
