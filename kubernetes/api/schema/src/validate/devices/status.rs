//! Validation of ResourceClaim status: the allocation, the consumers and the status of each device.

use std::collections::HashSet;

use serde_json::Value;

use super::{
    CONFIGURATIONS_MAX, REQUESTS_MAX, binding_conditions, configuration, distinct, each, parameters, pool_name,
    request_reference,
};
use crate::validate::at::At;
use crate::validate::{formats, internal, ip, meta, pod};

const CONSUMERS_MAX: usize = 256;
const RESULTS_MAX: usize = 32;

pub fn claim_status(claim: At<'_>, old: At<'_>) {
    meta::update(claim.at("metadata"), old.at("metadata"));
    let status = claim.at("status");
    let before = old.at("status");
    let allocation = status.at("allocation");
    let consumers = status.at("reservedFor");
    distinct(
        consumers,
        CONSUMERS_MAX,
        |consumer| consumer.at("uid"),
        |consumer| consumer.require_all(&["resource", "name", "uid"]),
    );
    let results = allocation.at("devices").at("results").items();
    let allocated: HashSet<String> = results.map(|result| device_id(result.value)).collect();
    let mut seen: HashSet<String> = HashSet::new();
    for device in status.at("devices").items() {
        device_status(device, &allocated);
    }
    for device in status.at("devices").items() {
        let id = device_id(device.value);
        if seen.contains(&id) {
            device.duplicate_text(&id);
        } else {
            seen.insert(id);
        }
    }
    if !consumers.is_empty() {
        if !allocation.is_set() {
            consumers.forbidden("may not be specified when `allocated` is not set");
        } else if claim.at("metadata").at("deletionTimestamp").is_set() {
            let known: HashSet<&Value> = before.at("reservedFor").items().map(|consumer| consumer.value).collect();
            if consumers.items().any(|consumer| !known.contains(&consumer.value)) {
                consumers.forbidden(
                    "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set",
                );
            }
        }
    }
    if allocation.is_set() && before.at("allocation").is_set() {
        if allocation.value != before.at("allocation").value {
            let rendered = internal::rendered(allocation.value, "resource.k8s.io/v1.AllocationResult");
            allocation.invalid_text(&rendered, "field is immutable");
        }
    } else if allocation.is_set() {
        self::allocation(allocation, claim.at("spec").at("devices").at("requests"));
    }
}

fn allocation(allocation: At<'_>, requests: At<'_>) {
    let devices = allocation.at("devices");
    each(devices.at("results"), RESULTS_MAX, |result| {
        request_reference(result.at("request"), requests);
        pod::driver_name(result.at("driver"));
        pool_name(result.at("pool"));
        result.at("device").check_format(formats::dns_label);
        binding_conditions(result);
        share(result.at("shareID"));
    });
    each(devices.at("config"), 2 * CONFIGURATIONS_MAX, |config| {
        if config.at("source").require() {
            config.at("source").one_of(&["FromClaim", "FromClass"]);
        }
        distinct(config.at("requests"), REQUESTS_MAX, |name| name, |name| request_reference(name, requests));
        configuration(config, false);
    });
    if allocation.at("nodeSelector").is_set() {
        pod::node_selector(allocation.at("nodeSelector"), false);
    }
}

/// Formats a device's `SharedDeviceID`: driver, pool, device and share.
fn device_id(device: &Value) -> String {
    internal::rendered(device, "resource.k8s.io/v1.SharedDeviceID")
}

fn share(at: At<'_>) {
    if !at.is_set() {
        return;
    }
    let is_at_dash = |index: usize| [8, 13, 18, 23].contains(&index);
    let is_id = |digit: fn(&u8) -> bool| {
        at.len() == 36
            && at.text().bytes().enumerate().all(|(n, byte)| if is_at_dash(n) { byte == b'-' } else { digit(&byte) })
    };
    if !is_id(u8::is_ascii_hexdigit) {
        at.invalid(&format!("error validating uid: invalid UUID length: {}", at.len()));
    } else if at.text().bytes().any(|byte| byte.is_ascii_uppercase()) {
        at.invalid("uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase hexadecimal characters");
    }
}

fn device_status(device: At<'_>, allocated: &HashSet<String>) {
    pod::driver_name(device.at("driver"));
    pool_name(device.at("pool"));
    device.at("device").check_format(formats::dns_label);
    share(device.at("shareID"));
    let id = device_id(device.value);
    if !allocated.contains(&id) {
        device.invalid_text(&id, "must be an allocated device in the claim");
    }
    let conditions = device.at("conditions");
    let data = device.at("data");
    let network = device.at("networkData");
    if conditions.len() > 8 {
        conditions.too_many(8);
    }
    meta::conditions(conditions);
    if data.is_set() {
        parameters(data, 10 << 10);
    }
    for (name, max) in [("interfaceName", 256), ("hardwareAddress", 128)] {
        if network.at(name).len() > max {
            network.at(name).too_long(max);
        }
    }
    distinct(
        network.at("ips"),
        16,
        |address| address,
        |address| match ip::parse_cidr(address.text()) {
            None => address.invalid("must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)"),
            Some((parsed, length)) => {
                let length = if parsed.is_ipv6() && ip::is_ipv4(parsed) { length.saturating_sub(96) } else { length };
                let canonical = format!("{}/{length}", parsed.to_canonical());
                if canonical != address.text() {
                    address.invalid(&format!("must be in canonical form (\"{canonical}\")"));
                }
            }
        },
    );
}
