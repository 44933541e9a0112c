//! The annotations by which the leading server and a machine talk.

use api_types::{ApiObject as _, core::Node};
use serde::{Deserialize, Serialize};

use crate::package::Format;

/// A machine's [`Report`]. Only a machine whose Rudder runs as the systemd service has it.
pub(crate) const REPORT: &str = "rudder.io/machine";
/// The id and the step of the running maintenance. A change makes the machine read the object.
pub(crate) const ORDER: &str = "rudder.io/maintenance";
/// Says that a reboot has cordoned the Node, and not a person.
pub(crate) const CORDONED: &str = "rudder.io/cordoned-for-reboot";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub version: String,
    /// What the program was installed from, unless it was copied by hand.
    pub format: Option<Format>,
    pub needs_reboot: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
}

/// How far a machine is in one maintenance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    pub id: String,
    pub stage: Stage,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// It has checked its package.
    #[default]
    Prepared,
    /// Its turn has come, and it goes on without the cluster.
    Ordered,
    /// The new program runs, but is not installed.
    Trying,
    Installing,
    Done,
    Failed,
}

impl Stage {
    pub(crate) fn is_under_way(self) -> bool {
        matches!(self, Self::Ordered | Self::Trying | Self::Installing)
    }
}

impl Report {
    pub fn of(node: &Node) -> Option<Self> {
        serde_json::from_str(node.annotation(REPORT)?).ok()
    }
}
