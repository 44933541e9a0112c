//! The file `dra_manager_state`, in upstream's format, so that either kubelet can take over from the other.

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

use std::{collections::BTreeMap, fs, io, path::Path};

use api_types::{
    ApiObject, List,
    resource::{DeviceRequestAllocationResult, ResourceClaim},
};
use serde::{Deserialize, Deserializer, Serialize};
use tracing::error;

pub const FILE_NAME: &str = "dra_manager_state";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Envelope {
    /// The JSON text of [`Content`].
    data: String,
    checksum: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Content {
    kind: String,
    api_version: String,
    #[serde(rename = "ClaimInfoStateList", deserialize_with = "null_as_empty")]
    claims: Vec<ClaimRecord>,
}

/// A claim that is prepared, or may be.
#[derive(Clone, Serialize, Deserialize)]
pub struct ClaimRecord {
    #[serde(rename = "ClaimUID")]
    pub uid: String,
    #[serde(rename = "ClaimName")]
    pub name: String,
    #[serde(rename = "Namespace")]
    pub namespace: String,
    #[serde(rename = "PodUIDs", deserialize_with = "null_as_empty")]
    pub pods: BTreeMap<String, Empty>,
    #[serde(rename = "DriverState", deserialize_with = "null_as_empty")]
    pub drivers: BTreeMap<String, DriverRecord>,
    /// The allocation for which this process has prepared the claim. It is not stored: a reboot undoes a driver's work.
    #[serde(skip)]
    pub prepared: Option<List<DeviceRequestAllocationResult>>,
}

/// The value in a Go set.
#[derive(Clone, Serialize, Deserialize)]
pub struct Empty {}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct DriverRecord {
    #[serde(rename = "Devices", deserialize_with = "null_as_empty")]
    pub devices: Vec<PreparedDevice>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PreparedDevice {
    pub pool_name: String,
    pub device_name: String,
    #[serde(rename = "ShareID")]
    pub share_id: Option<String>,
    /// Without any, the device belongs to all requests.
    #[serde(deserialize_with = "null_as_empty")]
    pub request_names: Vec<String>,
    #[serde(rename = "CDIDeviceIDs", deserialize_with = "null_as_empty")]
    pub cdi_devices: Vec<String>,
}

impl ClaimRecord {
    pub fn new(claim: &ResourceClaim) -> Self {
        let results = claim.status.allocation.iter().flat_map(|allocation| &allocation.devices.results);
        Self {
            uid: claim.uid().into(),
            name: claim.name().into(),
            namespace: claim.namespace().into(),
            pods: BTreeMap::new(),
            drivers: results.map(|result| (result.driver.to_string(), DriverRecord::default())).collect(),
            prepared: None,
        }
    }
}

fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// A damaged file is set aside, because it must not stop the pods that have no claims. The others prepare theirs again
/// when their next container starts.
pub fn read(path: &Path) -> io::Result<Vec<ClaimRecord>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?,
    };
    decode(&bytes).or_else(|error| {
        let aside = path.with_extension("damaged");
        error!(%error, file = %aside.display(), "the checkpoint of ResourceClaims is damaged; they may stay prepared");
        fs::rename(path, aside).map(|()| Vec::new())
    })
}

fn decode(bytes: &[u8]) -> io::Result<Vec<ClaimRecord>> {
    let envelope: Envelope = serde_json::from_slice(bytes)?;
    if checksum(&envelope.data) != envelope.checksum {
        return Err(io::Error::other("wrong checksum"));
    }
    Ok(serde_json::from_str::<Content>(&envelope.data)?.claims)
}

pub fn write(path: &Path, claims: Vec<ClaimRecord>) -> io::Result<()> {
    let content =
        Content { kind: "DRACheckpoint".into(), api_version: "checkpoint.dra.kubelet.k8s.io/v1".into(), claims };
    let data = serde_json::to_string(&content)?;
    atomic_file::replace(path, serde_json::to_vec(&Envelope { checksum: checksum(&data), data })?, 0o600)
}

fn checksum(data: &str) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(data.as_bytes());
    crc.sum()
}
