//! The DeviceTaintRule strategy.

use schema::{Object, time};

use crate::api::paths::{at, put};

const EFFECT: &str = "spec.taint.effect";
const TIME_ADDED: &str = "spec.taint.timeAdded";

/// Renews `timeAdded` when the effect changes, unless the client has set it. Otherwise the time that a rule has spent as
/// a dry run would count against `tolerationSeconds`.
pub fn update(old: &Object, new: &mut Object) {
    if at(new, EFFECT) != at(old, EFFECT) && at(new, TIME_ADDED) == at(old, TIME_ADDED) {
        put(new, TIME_ADDED, time::format(time::now()).into());
    }
}
