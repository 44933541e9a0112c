//! The Maintenance object. It is a custom resource, so that only a cluster administrator may write it. It has a fixed
//! name, so that two maintenances cannot overlap.

use std::borrow::Cow;

use anyhow::{Context as _, ensure};
use api_client::{Client, Patch, Resource, resource::CUSTOM_RESOURCE_DEFINITIONS};
use api_types::rbac::{ClusterRole, ClusterRoleBinding};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::package::Package;

pub const NAME: &str = "cluster";
pub const DEFINITION: &str = "maintenances.rudder.io";
pub const RESOURCE: Resource = Resource {
    group: Cow::Borrowed("rudder.io"),
    version: Cow::Borrowed("v1"),
    plural: Cow::Borrowed("maintenances"),
    kind: Cow::Borrowed("Maintenance"),
    namespaced: false,
};
const NODES_ROLE: &str = "rudder:nodes-maintenance";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Maintenance {
    pub metadata: Metadata,
    pub spec: Spec,
    pub status: Status,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub resource_version: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Spec {
    /// Hexadecimal digits that tell this maintenance from earlier ones.
    pub id: String,
    /// `None` for a reboot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Upgrade>,
    /// A batch begins when all earlier ones are done.
    pub batches: Vec<Vec<Target>>,
    /// The end of the window in which a scheduled reboot began, in seconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline: Option<i64>,
    pub cancelled: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Upgrade {
    pub version: String,
    pub packages: Vec<Package>,
    /// The name of the server that has the packages.
    pub origin: String,
    /// A part of the packages' URLs, which only the readers of this object know.
    pub key: String,
    /// How long the new program may take to become healthy.
    pub timeout_seconds: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Target {
    pub name: String,
    /// The boot that a reboot ends. With it, a repeated step or a rollback of the store reboots no machine again.
    #[serde(rename = "bootID")]
    pub boot_id: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub action: String,
    pub phase: Phase,
    /// When it has ended, in seconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<i64>,
    /// The finished machines, as `2/5`.
    pub progress: String,
    pub message: String,
    pub machines: Vec<Progress>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    #[default]
    Running,
    Succeeded,
    Failed,
    Cancelled,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    pub name: String,
    pub step: Step,
    /// When the step began, in seconds since the epoch.
    pub since: i64,
    /// What the step waits for, or why it has failed.
    pub message: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// It fetches and checks its package.
    Preparing,
    #[default]
    Waiting,
    Upgrading,
    Draining,
    Rebooting,
    Done,
    Failed,
}

impl Spec {
    pub fn targets(&self) -> impl Iterator<Item = &Target> {
        self.batches.iter().flatten()
    }

    pub fn action(&self) -> String {
        self.upgrade.as_ref().map_or("reboot".into(), |upgrade| format!("upgrade to {}", upgrade.version))
    }
}

impl Status {
    pub fn step_of(&self, name: &str) -> Option<Step> {
        self.machines.iter().find(|machine| machine.name == name).map(|machine| machine.step)
    }
}

impl Maintenance {
    pub fn is_running(&self) -> bool {
        self.status.phase == Phase::Running
    }

    pub fn parse(object: &Value) -> anyhow::Result<Self> {
        let parsed = Self::deserialize(object).context("cannot read the Maintenance")?;
        // These become parts of paths.
        let key = parsed.spec.upgrade.iter().map(|upgrade| &upgrade.key);
        ensure!(
            key.chain([&parsed.spec.id]).all(|text| hex::decode(text).is_ok_and(|bytes| !bytes.is_empty())),
            "the Maintenance was not made by `rudder upgrade` or `rudder reboot`"
        );
        Ok(parsed)
    }

    /// The present or the last one.
    pub async fn read(client: &Client) -> anyhow::Result<Option<Self>> {
        match client.get(&RESOURCE, "", NAME).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => Self::parse(&found?).map(Some),
        }
    }

    /// Begins a maintenance in the place of `last`, which has ended. It fails if another one has begun meanwhile.
    pub async fn begin(client: &Client, spec: &Spec, last: Option<&Self>) -> anyhow::Result<()> {
        let metadata = json!({"name": NAME, "resourceVersion": last.map(|last| &last.metadata.resource_version)});
        let status = Status { action: spec.action(), ..Status::default() };
        let object = json!({
            "apiVersion": RESOURCE.api_version(), "kind": RESOURCE.kind, "metadata": metadata, "spec": spec, "status": status,
        });
        let written = if last.is_some() {
            client.update(&RESOURCE, &object).await
        } else {
            define(client).await?;
            client.create(&RESOURCE, &object).await
        };
        match written {
            Err(error) if error.is_conflict() || error.is_already_exists() => {
                // The answer to a first attempt may have been lost.
                let is_own = Self::read(client).await?.is_some_and(|present| present.spec.id == spec.id);
                ensure!(is_own, "another upgrade or reboot has begun meanwhile");
                Ok(())
            }
            written => Ok(written.map(drop)?),
        }
    }

    pub async fn cancel(client: &Client) -> anyhow::Result<()> {
        Ok(client.patch(&RESOURCE, "", NAME, &Patch::Merge(json!({"spec": {"cancelled": true}}))).await.map(drop)?)
    }
}

/// Creates the resource, and lets nodes read it. A cluster that is never maintained this way has neither.
async fn define(client: &Client) -> anyhow::Result<()> {
    let column =
        |name: &str| json!({"name": name, "type": "string", "jsonPath": format!(".status.{}", name.to_lowercase())});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": DEFINITION},
        "spec": {
            "group": RESOURCE.group, "scope": "Cluster", "names": {"kind": RESOURCE.kind, "plural": RESOURCE.plural},
            "versions": [{
                "name": RESOURCE.version, "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
                "additionalPrinterColumns": Vec::from(["Action", "Phase", "Progress", "Message"].map(column)),
            }],
        },
    });
    let group = "rbac.authorization.k8s.io";
    let role = json!({
        "apiVersion": format!("{group}/v1"), "kind": "ClusterRole", "metadata": {"name": NODES_ROLE},
        "rules": [{"apiGroups": [RESOURCE.group], "resources": [RESOURCE.plural], "verbs": ["get"]}],
    });
    let binding = json!({
        "apiVersion": format!("{group}/v1"), "kind": "ClusterRoleBinding", "metadata": {"name": NODES_ROLE},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": NODES_ROLE},
        "subjects": [{"apiGroup": group, "kind": "Group", "name": "system:nodes"}],
    });
    let objects = [
        (Resource::of::<ClusterRole>(), role),
        (Resource::of::<ClusterRoleBinding>(), binding),
        (CUSTOM_RESOURCE_DEFINITIONS, definition),
    ];
    for (resource, object) in objects {
        match client.create(&resource, &object).await {
            Err(error) if error.is_already_exists() => {}
            created => drop(created?),
        }
    }
    let served = async {
        let selection = api_client::Selection::all();
        api_client::Cache::start(client.clone(), RESOURCE, selection).synced().await;
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), served).await.context("the new resource is not served")
}
