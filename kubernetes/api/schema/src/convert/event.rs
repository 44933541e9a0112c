//! Event conversion. The core group and `events.k8s.io` share storage but use different field names.

use serde_json::{Map, Value};

use super::rename;

/// Pairs of a field's name in the core group and in `events.k8s.io`.
const NAMES: [(&str, &str); 7] = [
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
    ("reportingComponent", "reportingController"),
];

pub(super) fn from_core(event: &mut Map<String, Value>) {
    for (core, new) in NAMES {
        rename(event, core, new);
    }
}

pub(super) fn to_core(event: &mut Map<String, Value>) {
    for (core, new) in NAMES {
        rename(event, new, core);
    }
}
