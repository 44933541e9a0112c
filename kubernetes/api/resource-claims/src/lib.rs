//! The rules of dynamic resource allocation that the API server, the controllers, the scheduler and the kubelet share.
//!
//! | module | rules |
//! |---|---|
//! | `claims` | which ResourceClaims a pod uses, and their reservations |
//! | `extended` | which DeviceClass provides an extended resource, and what a claim adds to that resource's quota |
//! | `taints` | device taints, tolerations, and the devices that a DeviceTaintRule selects |

mod claims;
mod extended;
mod taints;

pub use claims::{
    ClaimError, ClaimReference, FINALIZER, can_be_reserved, claim_of, claims_of, is_reserved_for, reservation,
};
pub use extended::{EXTENDED_CLAIM_ANNOTATION, ExtendedResources, extended_claim_owner};
pub use taints::{rule_selects, tolerates};
