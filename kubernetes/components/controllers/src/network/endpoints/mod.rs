//! The controllers that publish the backends of Services: as EndpointSlices, and as Endpoints for older clients.

mod endpoints_controller;
mod mirroring_controller;
mod reconciler;
mod service;
mod slice;
mod slice_controller;
mod topology;

pub use endpoints_controller::EndpointsController;
pub use mirroring_controller::EndpointSliceMirroringController;
pub use slice_controller::EndpointSliceController;

/// Old clients keep a leader election record in an Endpoints object with this annotation. It belongs to no Service.
const LEADER_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";
/// The time of the pod or Service change that caused the last write.
const TRIGGER_TIME_ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";
