//! Validation of PriorityClass (`pkg/apis/scheduling/validation`).

use super::at::At;
use super::{formats, meta};

pub fn priority_class(class: At<'_>, old: Option<At<'_>>) {
    let value = class.at("value");
    let policy = class.at("preemptionPolicy");
    if let Some(old) = old {
        meta::update(class.at("metadata"), old.at("metadata"));
        if value.int() != old.at("value").int() {
            value.forbidden("may not be changed in an update.");
        }
        return policy.immutable(old.at("preemptionPolicy"));
    }
    meta::create(class.at("metadata"), false, formats::dns_subdomain);
    let name = class.at("metadata").at("name");
    if name.text().starts_with("system-") {
        let known = match name.text() {
            "system-node-critical" => Some(2_000_001_000),
            "system-cluster-critical" => Some(2_000_000_000),
            _ => None,
        };
        let text = name.text();
        let detail = match known {
            None => Some(format!("{text} is not a known system priority class")),
            Some(known) if known != value.int() => Some(format!("value of {text} PriorityClass must be {known}")),
            Some(_) if class.at("globalDefault").flag() => {
                Some(format!("globalDefault of {text} PriorityClass must be false"))
            }
            Some(_) => None,
        };
        if let Some(detail) = detail {
            name.forbidden(&format!(
                "priority class names with 'system-' prefix are reserved for system use only. error: {detail}"
            ));
        }
    } else if value.int() > 1_000_000_000 {
        value.forbidden("maximum allowed value of a user defined priority is 1000000000");
    }
    if policy.is_set() && policy.require() {
        policy.one_of(&["PreemptLowerPriority", "Never"]);
    }
}
