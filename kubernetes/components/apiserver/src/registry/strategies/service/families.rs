//! Defaults and validates a Service's IP families (upstream's `initIPFamilies`).

use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::Range;
use crate::api::Cause;

const SINGLE_STACK: &str = "SingleStack";
const REQUIRE_DUAL_STACK: &str = "RequireDualStack";

fn other(family: &str) -> &'static str {
    if family == "IPv4" { "IPv6" } else { "IPv4" }
}

/// Whether an update leaves a `PreferDualStack` Service's IP fields unchanged. Its families then stay as they are.
fn is_unchanged_prefer_dual_stack(service: &Object, old: &Object) -> bool {
    let is_same = |field: &str| service["spec"][field] == old["spec"][field];
    service.text("/spec/ipFamilyPolicy") == "PreferDualStack"
        && ["type", "ipFamilyPolicy", "clusterIPs", "ipFamilies"].into_iter().all(is_same)
}

/// Fills in `ipFamilyPolicy` and `ipFamilies`.
pub fn complete(service: &mut Object, old: Option<&Object>, ranges: &[Range]) -> Result<(), Vec<Cause>> {
    if old.is_some_and(|old| is_unchanged_prefer_dual_stack(service, old)) {
        return Ok(());
    }
    let is_headless = service.text("/spec/clusterIP") == "None";
    // A headless Service without a selector has manually managed endpoints, which may be of any family.
    let is_headless_selectorless = is_headless && service.map("/spec/selector").is_none_or(serde_json::Map::is_empty);
    if service["spec"]["ipFamilyPolicy"].is_null() {
        let before = old.map(|old| old.text("/spec/ipFamilyPolicy")).filter(|policy| !policy.is_empty());
        let policy = before.unwrap_or(if is_headless_selectorless { REQUIRE_DUAL_STACK } else { SINGLE_STACK });
        service["spec"]["ipFamilyPolicy"] = policy.into();
    }
    let errors: Vec<Cause> = schema::validate::cluster_ips(service, old).into_iter().map(Cause::from).collect();
    if !errors.is_empty() {
        return Err(errors);
    }
    let policy = service.text("/spec/ipFamilyPolicy").to_owned();
    let mut errors = Vec::new();
    let mut families: Vec<Value> = service.items("/spec/ipFamilies").to_vec();
    let mut addresses: Vec<Value> = service.items("/spec/clusterIPs").to_vec();
    if policy == SINGLE_STACK {
        if let Some(old) = old {
            if old["spec"]["clusterIPs"] == service["spec"]["clusterIPs"] {
                addresses.truncate(1);
            }
            if old["spec"]["ipFamilies"] == service["spec"]["ipFamilies"] {
                families.truncate(1);
            }
        }
        for (list, what) in [(&addresses, "cluster IPs"), (&families, "IP families")] {
            if list.len() == 2 {
                let why = format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified");
                errors.push(Cause::invalid("spec.ipFamilyPolicy", policy.as_str(), &why));
            }
        }
    } else if let Some(old) = old {
        let shrinks = |list: &[Value], field: &str| !list.is_empty() && list.len() < old.items(field).len();
        for (list, field, what) in
            [(&addresses, "/spec/clusterIPs", "cluster IP"), (&families, "/spec/ipFamilies", "IP family")]
        {
            if shrinks(list, field) {
                let why = format!("must be 'SingleStack' to release the secondary {what}");
                errors.push(Cause::invalid("spec.ipFamilyPolicy", policy.as_str(), &why));
            }
        }
    }
    let is_configured = |family: &str| ranges.iter().any(|range| range.family() == family);
    for (index, address) in addresses.iter().enumerate().skip(families.len()) {
        let Some(address) = address.as_str().filter(|address| *address != "None") else { break };
        let family = if address.contains(':') { "IPv6" } else { "IPv4" };
        if !is_configured(family) {
            let field = format!("spec.clusterIPs[{index}]");
            errors.push(Cause::invalid(
                &field,
                addresses.clone(),
                &format!("{family} is not configured on this cluster"),
            ));
        } else {
            families.push(family.into());
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    if !is_headless_selectorless {
        if policy == REQUIRE_DUAL_STACK && ranges.len() < 2 {
            let why = "this cluster is not configured for dual-stack services";
            errors.push(Cause::invalid("spec.ipFamilyPolicy", policy.as_str(), why));
        }
        for (index, family) in families.iter().enumerate() {
            if !is_configured(family.as_str().unwrap_or("")) {
                let field = format!("spec.ipFamilies[{index}]");
                errors.push(Cause::invalid(&field, family.clone(), "not configured on this cluster"));
            }
        }
        if !errors.is_empty() {
            return Err(errors);
        }
    }
    if families.is_empty() {
        families.push(ranges.first().map_or("IPv4", Range::family).into());
    }
    if policy != SINGLE_STACK && families.len() == 1 && (is_headless_selectorless || ranges.len() == 2) {
        families.push(other(families[0].as_str().unwrap_or("IPv4")).into());
    }
    service["spec"]["ipFamilies"] = families.into();
    if !addresses.is_empty() {
        service["spec"]["clusterIPs"] = json!(addresses);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(mut service: Object, ranges: &[&str]) -> Result<(String, Value), String> {
        let ranges: Vec<Range> = ranges.iter().filter_map(|range| Range::parse(range)).collect();
        complete(&mut service, None, &ranges).map_err(|causes| causes[0].message.clone())?;
        Ok((service.text("/spec/ipFamilyPolicy").to_owned(), service["spec"]["ipFamilies"].clone()))
    }

    #[test]
    fn families_follow_from_the_cluster_and_the_policy() {
        let v4 = "10.96.0.0/12";
        let v6 = "fd00::/108";
        let plain = json!({"spec": {"selector": {"a": "b"}}});
        assert_eq!(completed(plain, &[v4, v6]), Ok((SINGLE_STACK.into(), json!(["IPv4"]))));
        let prefers = json!({"spec": {"ipFamilyPolicy": "PreferDualStack"}});
        assert_eq!(completed(prefers.clone(), &[v6, v4]), Ok(("PreferDualStack".into(), json!(["IPv6", "IPv4"]))));
        assert_eq!(completed(prefers, &[v4]), Ok(("PreferDualStack".into(), json!(["IPv4"]))));
        let selectorless = json!({"spec": {"clusterIP": "None", "clusterIPs": ["None"]}});
        assert_eq!(completed(selectorless, &[v4]), Ok((REQUIRE_DUAL_STACK.into(), json!(["IPv4", "IPv6"]))));
        let requires = json!({"spec": {"ipFamilyPolicy": REQUIRE_DUAL_STACK}});
        assert!(completed(requires, &[v4]).unwrap_err().contains("not configured for dual-stack"));
    }
}
