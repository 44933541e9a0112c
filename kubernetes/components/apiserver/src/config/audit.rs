//! The audit policy and the options of the audit backends.

use std::path::PathBuf;

use host::log_file::Rotation;
use schema::Object;

use crate::transport::Peer;

/// The audit configuration: the policy and the backends.
#[derive(Clone, Default)]
pub struct Audit {
    /// An `audit.k8s.io/v1` Policy.
    pub policy: Object,
    /// `--audit-log-path`. `-` means standard output.
    pub log: Option<PathBuf>,
    pub rotation: Rotation,
    pub to_log: Delivery,
    /// `--audit-webhook-config-file`.
    pub webhook: Option<Peer>,
    pub to_webhook: Delivery,
}

/// `--audit-log-mode` and `--audit-webhook-mode`: what happens when events arrive faster than they are written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Excess events are dropped with a warning.
    Batch,
    /// New requests wait for room in the queue, and each response waits until its event is written.
    #[default]
    Blocking,
    /// A request also waits until its `RequestReceived` event is written, and fails if the write fails.
    BlockingStrict,
}

/// `--audit-log-truncate-*` and `--audit-webhook-truncate-*`, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Truncation {
    /// A larger event loses its request and response objects. If it is still too large, it is dropped.
    pub event: usize,
    pub batch: usize,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Delivery {
    pub mode: Mode,
    pub truncation: Option<Truncation>,
}
