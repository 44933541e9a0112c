//! The node's record of its local-path claims: their requests, the pods that write to them, and which are stopped.
//!
//! Pods enter their claims, and `eviction::claims` decides which are stopped. The record is saved, so that a claim can
//! be stopped and named without an API server, which a full disk may have taken down.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use api_types::{ApiObject, core::PersistentVolumeClaim};
use host::files;
use host::tree::at;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::warn;

use super::claim::Persistent;
use crate::{
    Options, blocking,
    options::eviction::{Amount, Signal},
};

/// The copy in the kubelet's directory, which outlasts a reboot.
pub const FILE: &str = "local-path-claims.json";
/// The copy that can be written while the disk is full, and found without the kubelet's options.
pub const RUN_FILE: &str = "/run/rudder-local-path-claims.json";

/// What a disk can run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resource {
    Bytes,
    Inodes,
}

impl Resource {
    pub const ALL: [Self; 2] = [Self::Bytes, Self::Inodes];

    /// `None` for memory and PIDs.
    pub fn of(signal: Signal) -> Option<Self> {
        match signal.resource() {
            "ephemeral-storage" => Some(Self::Bytes),
            "inodes" => Some(Self::Inodes),
            _ => None,
        }
    }
}

/// An amount of each [`Resource`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Space {
    pub bytes: i64,
    pub inodes: i64,
}

impl Space {
    pub fn from_fn(amount: impl Fn(Resource) -> i64) -> Self {
        Self { bytes: amount(Resource::Bytes), inodes: amount(Resource::Inodes) }
    }

    pub fn of(self, resource: Resource) -> i64 {
        match resource {
            Resource::Bytes => self.bytes,
            Resource::Inodes => self.inodes,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Claim {
    pub namespace: String,
    pub name: String,
    pub directory: PathBuf,
    /// In bytes.
    pub request: i64,
    /// The uids of the pods that may write to it.
    pub writers: BTreeSet<String>,
    /// The uid of the pod whose ephemeral volume it is.
    pub owner: Option<String>,
    /// It is measured only while its disk is short.
    pub usage: Option<Usage>,
    pub stop: Option<Stop>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub current: Space,
    /// The least since the disk ran short.
    pub baseline: Space,
}

/// Why no pod may write to a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    pub resource: Resource,
    pub is_over_request: bool,
    pub message: String,
}

impl Claim {
    pub(crate) fn set_used(&mut self, current: Space) {
        let earlier = self.usage.map_or(current, |usage| usage.baseline);
        let baseline = Space::from_fn(|resource| earlier.of(resource).min(current.of(resource)));
        self.usage = Some(Usage { current, baseline });
    }
}

/// The bytes that a claim requests.
pub fn request(claim: &PersistentVolumeClaim) -> i64 {
    claim.spec.resources.requests.amount("storage").value()
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The kubelet's directory, to whose disk the thresholds apply.
    pub root_dir: PathBuf,
    pub thresholds: Vec<(Resource, Amount)>,
    /// By the name of the PersistentVolume.
    pub claims: BTreeMap<String, Claim>,
}

impl Record {
    /// The record of the kubelet that has last run since the machine's start.
    pub(crate) async fn of_machine() -> io::Result<Option<Self>> {
        Self::read(RUN_FILE.into()).await
    }

    async fn read(path: PathBuf) -> io::Result<Option<Self>> {
        let own = path.clone();
        let read = move || {
            let text = files::read_if_exists(&own).map_err(io::Error::other)?;
            text.map(|text| serde_json::from_str(&text).map_err(at(&own))).transpose()
        };
        blocking::on_path(&path, read).await
    }

    pub async fn write(&self, path: &Path) -> io::Result<()> {
        let text = serde_json::to_string(self)?;
        let own = path.to_owned();
        blocking::on_path(path, move || files::write(&own, &text, 0o600).map_err(io::Error::other)).await
    }
}

pub struct Ledger {
    pub record: Mutex<Record>,
    /// Is notified when a pod has entered a claim.
    pub entered: Notify,
}

impl Ledger {
    pub fn new(record: Record) -> Self {
        Self { record: Mutex::new(record), entered: Notify::new() }
    }

    /// Continues the saved record. One that cannot be read is rebuilt, since every pod enters its claims again.
    pub async fn open(options: &Options) -> Self {
        let root_dir = options.root_dir.clone();
        let mut saved = None;
        for path in [root_dir.join(FILE), RUN_FILE.into()] {
            match Record::read(path).await {
                Ok(record) => saved = record.filter(|record| record.root_dir == root_dir).or(saved),
                Err(error) => warn!(%error, "cannot read the record of local-path claims"),
            }
        }
        let all = options.pressure.list.iter();
        let thresholds = all.filter_map(|threshold| Some((Resource::of(threshold.signal)?, threshold.least))).collect();
        Self::new(Record { root_dir, thresholds, claims: saved.unwrap_or_default().claims })
    }

    /// Enters a pod's local-path claim, unless that is an image, which cannot fill the disk. The error says why the pod may not write to it. A pod that `has_started` is a
    /// writer even then, so that it gets stopped.
    pub fn enter(
        &self,
        uid: &str,
        has_started: bool,
        claim: &PersistentVolumeClaim,
        volume: &Persistent,
    ) -> Result<(), String> {
        let local = volume.spec.local.as_ref().map(|source| &source.path);
        let path = local.or(volume.spec.host_path.as_ref().map(|source| &source.path));
        let Some(path) = path.filter(|_| volume.local_path && volume.image.is_none()) else { return Ok(()) };
        let mut record = self.record.lock();
        let entry = record.claims.entry(volume.name.clone()).or_default();
        entry.namespace = claim.namespace().to_owned();
        entry.name = claim.name().to_owned();
        entry.directory = path.as_str().into();
        entry.request = request(claim);
        entry.owner = claim.controller().filter(|owner| owner.uid == uid).map(|_| uid.to_owned());
        self.entered.notify_one();
        if volume.never_written {
            return Ok(());
        }
        if has_started || entry.stop.is_none() {
            entry.writers.insert(uid.to_owned());
        }
        entry.stop.as_ref().map_or(Ok(()), |stop| Err(stop.message.clone()))
    }
}
