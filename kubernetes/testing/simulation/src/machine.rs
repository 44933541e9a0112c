//! The state of a simulated node that outlives its kubelet.

use std::collections::BTreeMap;

use serde::Deserialize;
use tokio_util::sync::CancellationToken;

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    Running,
    /// The containers go on, but the kubelet cannot reach the API server.
    CutOff,
    /// The kubelet works, but the servers' probes get no answer.
    Firewalled,
    #[default]
    PoweredOff,
}

#[derive(Default)]
pub struct Machine {
    pub state: State,
    /// The state that the scene has set. A fault returns the machine to it.
    pub intended: State,
    pub powered_off: CancellationToken,
    /// The namespace and name of each pod whose containers run, by uid.
    pub running: BTreeMap<String, (String, String)>,
}
