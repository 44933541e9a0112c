//! Keeps a ServiceCIDR from being deleted while addresses in it are allocated
//! (`servicecidrs/servicecidrs_controller.go`).

use std::{net::IpAddr, time::Duration};

use api_client::{Delta, Key, Patch, resource::IP_ADDRESSES};
use api_types::{
    ApiObject, Cidr, Json, Time,
    meta::{Condition, ConditionStatus},
    networking::ServiceCIDR,
};
use serde_json::json;
use time::OffsetDateTime;

use crate::{
    objects::status::until,
    runner::{Controller, Plan, Planned, Step, View, Watch, Write},
};

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
const READY: &str = "Ready";
/// Gives all API servers time to see the deletion, so that they stop allocating addresses from the range.
const DELETION_GRACE_PERIOD: Duration = Duration::from_secs(10);

pub struct ServiceCidrs;

impl Controller for ServiceCidrs {
    fn watches(&self) -> Vec<Watch> {
        let all = |view: &View| view.list::<ServiceCIDR>("").iter().map(|cidr| Key::from_object(&**cidr)).collect();
        vec![
            Watch::new(move |_: &Delta<ServiceCIDR>, view: &View| all(view)),
            Watch::metadata(&IP_ADDRESSES, move |delta, view| if delta.new.is_none() { all(view) } else { Vec::new() }),
        ]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        let Some(cidr) = view.by_key::<ServiceCIDR>(key) else { return Ok(plan) };
        let Some(deleted_at) = cidr.metadata.deletion_timestamp.map(Time::datetime) else {
            if !cidr.has_finalizer(FINALIZER) {
                plan.write(Write::patch(&*cidr, Patch::Strategic(json!({"metadata": {"finalizers": [FINALIZER]}}))));
            }
            let ready = set_ready(&cidr, ConditionStatus::True, "", "Kubernetes Service CIDR is ready", now);
            plan.steps.extend(ready.map(Step::One));
            return Ok(plan);
        };
        if !cidr.has_finalizer(FINALIZER) {
            return Ok(plan);
        }
        if is_in_use(&cidr, view) {
            let message = "There are still IPAddresses referencing the ServiceCIDR, please remove them or create \
                           a new ServiceCIDR";
            plan.steps.extend(set_ready(&cidr, ConditionStatus::False, "Terminating", message, now).map(Step::One));
        } else if let Some(remaining) = until(deleted_at + DELETION_GRACE_PERIOD, now) {
            plan.requeue_after(remaining);
        } else {
            let patch = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": [FINALIZER]}});
            plan.write(Write::patch(&*cidr, Patch::Strategic(patch)));
        }
        Ok(plan)
    }
}

/// Returns `None` if the condition is up to date.
fn set_ready(
    cidr: &ServiceCIDR,
    status: ConditionStatus,
    reason: &str,
    message: &str,
    now: OffsetDateTime,
) -> Option<Write> {
    let old = cidr.status.conditions.find(READY);
    if old.is_some_and(|old| old.status == status && old.reason == reason && old.message == message) {
        return None;
    }
    let condition = Condition {
        type_: READY.into(),
        status,
        reason: reason.into(),
        message: message.into(),
        last_transition_time: Some(now.into()),
        ..Condition::default()
    };
    Some(Write::patch_status(cidr, Patch::Strategic(json!({"status": {"conditions": [condition.to_json()]}}))))
}

/// Whether an allocated address is in this ServiceCIDR and in no other one that stays.
fn is_in_use(cidr: &ServiceCIDR, view: &View) -> bool {
    let mut others = view.list::<ServiceCIDR>("");
    others.retain(|other| other.name() != cidr.name() && !other.is_deleted());
    let addresses = view.list_metadata(&IP_ADDRESSES, "");
    addresses.iter().filter_map(|address| address.name().parse().ok()).any(|address| {
        contains(&cidr.spec.cidrs, address) && !others.iter().any(|other| contains(&other.spec.cidrs, address))
    })
}

fn contains(ranges: &[Cidr], address: IpAddr) -> bool {
    ranges.iter().filter_map(Cidr::net).any(|range| range.contains(&address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_contain_their_addresses() {
        let has = |range: &str, address: &str| contains(&[range.into()], address.parse().unwrap());
        assert!(has("10.96.0.0/12", "10.111.255.255") && !has("10.96.0.0/12", "10.112.0.0"));
        assert!(has("fd00::/112", "fd00::ffff") && !has("fd00::/112", "fd00::1:0") && !has("fd00::/112", "10.0.0.1"));
        assert!(has("0.0.0.0/0", "1.2.3.4") && has("1.2.3.4/32", "1.2.3.4") && !has("1.2.3.4/32", "1.2.3.5"));
    }
}
