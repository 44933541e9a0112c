//! `memoryThrottlingFactor` and `memoryReservationPolicy`.

use schema::{Object, ObjectExt};

use super::{BadOption, Options};
use crate::spec::memory_qos::MemoryQos;

const GATE: &str = "MemoryQoS";
const FACTOR: &str = "memoryThrottlingFactor";
const POLICY: &str = "/memoryReservationPolicy";
const TIERED: &str = "TieredReservation";
const POLICIES: [&str; 2] = ["None", TIERED];

impl Options {
    pub(crate) fn memory_qos(&self) -> MemoryQos {
        if !self.is_enabled(GATE) {
            return MemoryQos::default();
        }
        MemoryQos {
            throttling_factor: self.document[FACTOR].as_f64(),
            reserves_requests: self.document.text(POLICY) == TIERED,
        }
    }
}

/// Unlike upstream, it accepts a factor while the gate is off, as earlier releases did.
pub fn validate(document: &Object) -> Result<(), BadOption> {
    let policy = document.text(POLICY);
    let why = if let Some(factor) = document[FACTOR].as_f64().filter(|factor| *factor <= 0.0 || *factor > 1.0) {
        format!("{FACTOR} is {factor}, but must be greater than 0 and at most 1")
    } else if !POLICIES.contains(&policy) {
        format!("memoryReservationPolicy is {policy:?}, not one of {POLICIES:?}")
    } else if policy == TIERED && document["featureGates"][GATE] == false {
        format!("memoryReservationPolicy: {TIERED} needs the feature gate {GATE}")
    } else {
        return Ok(());
    };
    Err(BadOption::Value(why))
}
