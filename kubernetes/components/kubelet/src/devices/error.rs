//! Why a pod or container does not get its devices, CPUs or memory.

use std::io;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the device plugin of {0} is not registered, or has not listed its devices yet")]
    PluginAbsent(String),
    #[error("no healthy devices present; cannot allocate unhealthy devices {0}")]
    NoHealthyDevices(String),
    #[error("requested number of devices unavailable for {resource}. Requested: {requested}, Available: {available}")]
    Devices { resource: String, requested: usize, available: usize },
    #[error("the device plugin of {resource} failed in {call}: {cause}")]
    Plugin { resource: String, call: &'static str, cause: String },
    #[error("not enough cpus available to satisfy request: requested={requested}, available={available}")]
    Cpus { requested: usize, available: usize },
    #[error("SMT Alignment Error: {0}")]
    Smt(String),
    #[error("[memorymanager] no NUMA nodes with enough memory are available")]
    Memory,
    #[error("Resources cannot be allocated with Topology locality")]
    Topology,
    #[error("failed to write checkpoint file {0}")]
    Checkpoint(#[from] io::Error),
}

impl Error {
    /// The reason and the message of a pod that is rejected with this error.
    pub(crate) fn rejection(&self) -> (&'static str, String) {
        match self {
            Self::Topology => ("TopologyAffinityError", self.to_string()),
            Self::Smt(_) => ("SMTAlignmentError", self.to_string()),
            _ => ("UnexpectedAdmissionError", format!("Allocate failed due to {self}, which is unexpected")),
        }
    }

    /// Whether other pods hold what is missing.
    pub(super) fn is_shortage(&self) -> bool {
        matches!(self, Self::Devices { .. } | Self::Cpus { .. } | Self::Smt(_) | Self::Memory | Self::Topology)
    }
}
