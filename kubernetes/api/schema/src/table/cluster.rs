//! Cells of nodes, volumes, quotas, events, roles, policies and certificates.

use std::collections::BTreeSet;

use serde_json::Value;

use super::cell::{CellContext, Function, first, plain};
use crate::object::ObjectExt;

pub(super) fn function(name: &str) -> Option<Function> {
    Some(match name {
        "component_status" => |context| match healthy(context.object) {
            Some(condition) if condition["status"] == "True" => "Healthy".into(),
            Some(_) => "Unhealthy".into(),
            None => "Unknown".into(),
        },
        "condition_part" => |context| {
            healthy(context.object).and_then(|found| found.get(context.argument())).cloned().unwrap_or_default()
        },
        "node_status" => |context| {
            let ready = match context.object.condition("Ready") {
                Some(condition) if condition["status"] == "True" => "Ready",
                Some(_) => "NotReady",
                None => "Unknown",
            };
            let closed = if context.object.flag("/spec/unschedulable") { ",SchedulingDisabled" } else { "" };
            format!("{ready}{closed}").into()
        },
        "node_roles" => |context| node_roles(context.object),
        "served_versions" => |context| {
            let served = context.object.items("/spec/versions").iter().filter(|version| version.flag("/served"));
            let names = served.map(|version| {
                let suffix = if version.flag("/storage") { "(storage)" } else { "" };
                format!("{}{suffix}", version.text("/name"))
            });
            Vec::from_iter(names.collect::<BTreeSet<String>>()).join(",").into()
        },
        "node_address" => |context| {
            let addresses = context.object.items("/status/addresses").iter();
            let mut found = addresses.filter(|address| address["type"] == context.argument());
            found.next().map(|address| address["address"].clone()).unwrap_or_default()
        },
        "node_kernel" => |context| {
            let kernel = context.object.text("/status/nodeInfo/kernelVersion");
            let kernel = if kernel.is_empty() { "<unknown>" } else { kernel };
            match context.object.text("/status/nodeInfo/architecture") {
                "" => kernel.into(),
                architecture => format!("{kernel} ({architecture})").into(),
            }
        },
        "access_modes" => |context| access_modes(context.object.items("/spec/accessModes")),
        "volume_phase" => |context| match context.object.is_deleted() {
            true => "Terminating".into(),
            false => context.object["status"]["phase"].clone(),
        },
        "storage_class" => |context| match context.object.annotation("volume.beta.kubernetes.io/storage-class") {
            Some(class) => class.into(),
            None => context.object["spec"]["storageClassName"].clone(),
        },
        "claim_capacity" => |context| match context.object.text("/spec/volumeName") {
            "" => Value::Null,
            _ => context.object.pointer("/status/capacity/storage").cloned().unwrap_or_else(|| "0".into()),
        },
        "claim_modes" => |context| match context.object.text("/spec/volumeName") {
            "" => Value::Null,
            _ => access_modes(context.object.items("/status/accessModes")),
        },
        "claim_state" => claim_state,
        "name_of_default" => |context| {
            let is_default = ["", ".beta"].iter().any(|stage| {
                let key = format!("{}{stage}.kubernetes.io/is-default-class", context.argument());
                context.object.annotation(&key) == Some("true")
            });
            let mark = if is_default { " (default)" } else { "" };
            format!("{}{mark}", context.object.name()).into()
        },
        "quota_requests" => |context| quota(context.object, false),
        "quota_limits" => |context| quota(context.object, true),
        "event_last" => |context| {
            let series = context.object.text("/series/lastObservedTime");
            let last = if series.is_empty() { context.object.text("/lastTimestamp") } else { series };
            if last.is_empty() { first_seen(context) } else { context.age(last) }
        },
        "event_first" => first_seen,
        "event_count" => |context| {
            let count = context.object.int("/series/count").or_else(|| context.object.int("/count"));
            count.filter(|count| *count != 0).unwrap_or(1).into()
        },
        "event_object" => |context| {
            let kind = context.object.text("/involvedObject/kind").to_lowercase();
            match context.object.text("/involvedObject/name") {
                "" => kind.into(),
                name => format!("{kind}/{name}").into(),
            }
        },
        "event_source" => |context| {
            let either = |one: &str, other: &str| match context.object.text(one) {
                "" => context.object.text(other).to_owned(),
                text => text.to_owned(),
            };
            let source = either("/source/component", "/reportingComponent");
            match either("/source/host", "/reportingInstance") {
                place if place.is_empty() => source.into(),
                place => format!("{source}, {place}").into(),
            }
        },
        "subjects" => |context| {
            let subjects =
                context.object.items("/subjects").iter().filter(|subject| subject["kind"] == context.argument());
            let names = subjects.map(|subject| match context.argument() {
                "ServiceAccount" => format!("{}/{}", subject.text("/namespace"), subject.text("/name")),
                _ => subject.text("/name").to_owned(),
            });
            names.collect::<Vec<String>>().join(", ").into()
        },
        "param_ref" => param_ref,
        "api_service" => {
            |context| match context.object.pointer("/spec/service").filter(|service| service.is_object()) {
                Some(service) => format!("{}/{}", service.text("/namespace"), service.text("/name")).into(),
                None => "Local".into(),
            }
        }
        "api_service_available" => |context| match context.object.condition("Available") {
            None => "Unknown".into(),
            Some(condition) => match (condition.text("/status"), condition.text("/reason")) {
                (status @ "True", _) | (status, "") => status.into(),
                (status, reason) => format!("{status} ({reason})").into(),
            },
        },
        "signing_status" => |context| {
            let has = |kind: &str| context.object.condition(kind).is_some();
            let mut status = if has("Denied") {
                "Denied"
            } else if has("Approved") {
                "Approved"
            } else {
                "Pending"
            }
            .to_owned();
            if has("Failed") {
                status += ",Failed";
            }
            if !context.object.text("/status/certificate").is_empty() {
                status += ",Issued";
            }
            status.into()
        },
        "storage_versions" => |context| {
            let versions = context.object.items("/status/storageVersions").iter();
            let versions = versions
                .map(|version| format!("{}={}", version.text("/apiServerID"), version.text("/encodingVersion")));
            match first(versions.collect(), 3, ",") {
                text if text.is_empty() => "<unset>".into(),
                text => text.into(),
            }
        },
        "migrated" => |context| match context.object.text("/spec/resource/group") {
            "" => context.object["spec"]["resource"]["resource"].clone(),
            group => format!("{}.{group}", context.object.text("/spec/resource/resource")).into(),
        },
        "pool_sum" => pool_sum,
        "pool_status" => pool_status,
        "pool_completed" => |context| match context.object.condition("Complete") {
            Some(condition) if condition["status"] == "True" => context.age(condition.text("/lastTransitionTime")),
            _ => "<none>".into(),
        },
        _ => return None,
    })
}

fn healthy(component: &Value) -> Option<&Value> {
    component.items("/conditions").iter().find(|condition| condition["type"] == "Healthy")
}

fn node_roles(node: &Value) -> Value {
    let labels = node.map("/metadata/labels").into_iter().flatten();
    let roles: BTreeSet<&str> = labels
        .filter_map(|(name, value)| match name.strip_prefix("node-role.kubernetes.io/") {
            Some(role) => Some(role),
            None if name == "kubernetes.io/role" => value.as_str(),
            None => None,
        })
        .filter(|role| !role.is_empty())
        .collect();
    match roles.len() {
        0 => "<none>".into(),
        _ => roles.into_iter().collect::<Vec<&str>>().join(",").into(),
    }
}

fn access_modes(modes: &[Value]) -> Value {
    let short =
        [("ReadWriteOnce", "RWO"), ("ReadOnlyMany", "ROX"), ("ReadWriteMany", "RWX"), ("ReadWriteOncePod", "RWOP")];
    let found = short.into_iter().filter(|(mode, _)| modes.iter().any(|own| own == mode)).map(|(_, short)| short);
    found.collect::<Vec<&str>>().join(",").into()
}

fn claim_state(context: &CellContext<'_>) -> Value {
    let claim = context.object;
    let mut states = Vec::new();
    if claim.is_deleted() {
        states.push("deleted");
    }
    if claim.pointer("/status/allocation").is_some_and(|allocation| !allocation.is_null()) {
        states.push("allocated");
        if !claim.items("/status/reservedFor").is_empty() {
            states.push("reserved");
        }
    } else if !claim.is_deleted() {
        states.push("pending");
    }
    states.join(",").into()
}

fn quota(quota: &Value, is_limit: bool) -> Value {
    let hard =
        quota.map("/status/hard").into_iter().flatten().filter(|(name, _)| name.starts_with("limits.") == is_limit);
    let texts = hard.map(|(name, hard)| {
        let used = quota["status"]["used"].get(name).map_or_else(|| "0".to_owned(), plain);
        format!("{name}: {used}/{}", plain(hard))
    });
    texts.collect::<Vec<String>>().join(", ").into()
}

fn first_seen(context: &CellContext<'_>) -> Value {
    let first = context.object.text("/firstTimestamp");
    let first = if first.is_empty() { context.object.text("/eventTime") } else { first };
    match context.age(first) {
        Value::Null => "<unknown>".into(),
        age => age,
    }
}

/// Formats a binding's `paramRef`. A selector is printed as its Go `String` method prints it.
fn param_ref(context: &CellContext<'_>) -> Value {
    let Some(reference) = context.object.pointer("/spec/paramRef").filter(|value| value.is_object()) else {
        return "<unset>".into();
    };
    let name = reference.text("/name");
    if !name.is_empty() {
        let namespace = reference.text("/namespace");
        return format!("{}/{name}", if namespace.is_empty() { "*" } else { namespace }).into();
    }
    let Some(selector) = reference.get("selector").filter(|value| value.is_object()) else { return "<unset>".into() };
    let labels = selector.map("/matchLabels").into_iter().flatten();
    let labels: String = labels.map(|(name, value)| format!("{name}: {},", plain(value))).collect();
    let expressions = selector.items("/matchExpressions").iter().map(|expression| {
        let values: Vec<String> = expression.items("/values").iter().map(plain).collect();
        let key = expression.text("/key");
        let operator = expression.text("/operator");
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{}],}},", values.join(" "))
    });
    let expressions: String = expressions.collect();
    format!("&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}").into()
}

fn pool_sum(context: &CellContext<'_>) -> Value {
    let is_known = context.object.get("status").is_some_and(|status| !status.is_null())
        && !context.object.is_condition_true("Failed");
    if !is_known {
        return "-".into();
    }
    let values = context.object.items("/status/pools").iter().filter_map(|pool| pool.get(context.argument()));
    // A non-numeric value is an error message and counts as one.
    values.map(|value| value.as_i64().unwrap_or(1)).sum::<i64>().to_string().into()
}

fn pool_status(context: &CellContext<'_>) -> Value {
    let listed = context.object.items("/status/pools").len();
    let all = context.object.int("/status/poolCount").and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
    let is = |kind: &str| context.object.is_condition_true(kind);
    if is("Complete") && all > listed {
        format!("Complete ({listed}/{all} pools)").into()
    } else if is("Complete") {
        "Complete".into()
    } else if is("Failed") {
        "Failed".into()
    } else {
        "Pending".into()
    }
}
