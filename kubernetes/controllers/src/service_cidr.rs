//! A range of Service addresses stays while addresses of it are in use (`servicecidrs/servicecidrs_controller.go`).

use std::{net::IpAddr, sync::Arc, time::Duration};

use api_client::{
    Key, Patch,
    resource::{IP_ADDRESSES, SERVICE_CIDRS},
};
use schema::{Object, ObjectExt};
use serde_json::json;
use time::OffsetDateTime;

use crate::{Controller, Plan, Planned, View, Watch, Write};

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// Other API servers may still give out addresses of it.
const REST: Duration = Duration::from_secs(10);

pub struct ServiceCidrs;

impl Controller for ServiceCidrs {
    fn watches(&self) -> Vec<Watch> {
        let all = |view: &dyn View| view.list(&SERVICE_CIDRS, "").iter().map(|cidr| Key::of(cidr)).collect();
        vec![
            Watch::new(&SERVICE_CIDRS, move |_, view| all(view)),
            Watch::new(&IP_ADDRESSES, move |change, view| if change.new.is_none() { all(view) } else { Vec::new() }),
        ]
    }

    fn plan(&self, key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned {
        let Some(cidr) = view.get(&SERVICE_CIDRS, "", &key.name) else { return Ok(Plan::none()) };
        let is_held = cidr.items("/metadata/finalizers").iter().any(|finalizer| finalizer == FINALIZER);
        if !cidr.is_deleted() {
            let mut plan = Plan::none();
            if !is_held {
                let patch = Patch::Strategic(json!({"metadata": {"finalizers": [FINALIZER]}}));
                plan.write(Write::patch(&SERVICE_CIDRS, &cidr, patch));
            }
            plan.steps.extend(ready(&cidr, "True", "", "Kubernetes Service CIDR is ready", now).map(crate::Step::One));
            return Ok(plan);
        }
        if !is_held {
            return Ok(Plan::none());
        }
        if is_needed(&cidr, view) {
            let text = "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";
            return Ok(ready(&cidr, "False", "Terminating", text, now).map_or_else(Plan::none, Plan::from));
        }
        let deleted = schema::time::parse(cidr.text("/metadata/deletionTimestamp")).unwrap_or(now);
        if let Ok(left) = Duration::try_from(deleted + REST - now)
            && !left.is_zero()
        {
            let mut plan = Plan::none();
            plan.again_in(left);
            return Ok(plan);
        }
        let patch = Patch::Strategic(json!({"metadata": {"$deleteFromPrimitiveList/finalizers": [FINALIZER]}}));
        Ok(Write::patch(&SERVICE_CIDRS, &cidr, patch).into())
    }
}

fn ready(cidr: &Object, status: &str, reason: &str, message: &str, now: OffsetDateTime) -> Option<Write> {
    let before = cidr.condition("Ready");
    if before.is_some_and(|before| {
        before["status"] == status && before.text("/reason") == reason && before["message"] == message
    }) {
        return None;
    }
    let condition = json!({
        "type": "Ready",
        "status": status,
        "reason": reason,
        "message": message,
        "lastTransitionTime": schema::time::format(now),
    });
    let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
    Some(Write::patch_status(&SERVICE_CIDRS, cidr, patch))
}

/// Whether an address that is in use lies in no other range.
fn is_needed(cidr: &Object, view: &dyn View) -> bool {
    let others: Vec<Arc<Object>> = view
        .list(&SERVICE_CIDRS, "")
        .into_iter()
        .filter(|other| other.name() != cidr.name() && !other.is_deleted())
        .collect();
    let has = |cidr: &Object, address: IpAddr| {
        cidr.items("/spec/cidrs").iter().filter_map(|range| range.as_str()).any(|range| contains(range, address))
    };
    let addresses = view.list(&IP_ADDRESSES, "");
    let mut used = addresses.iter().filter_map(|address| address.name().parse::<IpAddr>().ok());
    used.any(|address| has(cidr, address) && !others.iter().any(|other| has(other, address)))
}

fn contains(range: &str, address: IpAddr) -> bool {
    let Some((first, bits)) = range.split_once('/') else { return false };
    let (Ok(first), Ok(bits)) = (first.parse::<IpAddr>(), bits.parse::<u32>()) else { return false };
    match (first, address) {
        (IpAddr::V4(first), IpAddr::V4(address)) => {
            bits == 0 || (first.to_bits() ^ address.to_bits()).checked_shr(32 - bits.min(32)) == Some(0)
        }
        (IpAddr::V6(first), IpAddr::V6(address)) => {
            bits == 0 || (first.to_bits() ^ address.to_bits()).checked_shr(128 - bits.min(128)) == Some(0)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_contain_their_addresses() {
        let has = |range: &str, address: &str| contains(range, address.parse().unwrap());
        assert!(has("10.96.0.0/12", "10.111.255.255") && !has("10.96.0.0/12", "10.112.0.0"));
        assert!(has("fd00::/112", "fd00::ffff") && !has("fd00::/112", "fd00::1:0") && !has("fd00::/112", "10.0.0.1"));
        assert!(has("0.0.0.0/0", "1.2.3.4") && has("1.2.3.4/32", "1.2.3.4") && !has("1.2.3.4/32", "1.2.3.5"));
    }
}
