//! Validation of ResourceQuota and LimitRange.

use std::collections::{BTreeSet, HashSet};

use super::at::At;
use super::resources::{self, quantity_value, quota_resource_name};
use super::{formats, meta};
use crate::Quantity;

const SCOPES: [&str; 7] = [
    "Terminating",
    "NotTerminating",
    "BestEffort",
    "NotBestEffort",
    "PriorityClass",
    "VolumeAttributesClass",
    "CrossNamespacePodAffinity",
];

fn resource_list(at: At<'_>) {
    for (name, value) in at.entries() {
        quota_resource_name(value, name);
        quantity_value(value, name);
    }
}

pub fn quota(quota: At<'_>) {
    meta::create(quota.at("metadata"), true, formats::dns_subdomain);
    spec(quota.at("spec"));
    resource_list(quota.at("status").at("hard"));
    resource_list(quota.at("status").at("used"));
}

pub fn quota_update(quota: At<'_>, old: At<'_>) {
    meta::update(quota.at("metadata"), old.at("metadata"));
    spec(quota.at("spec"));
    let scopes = |at: At<'_>| -> BTreeSet<String> { at.at("spec").at("scopes").texts().map(str::to_owned).collect() };
    if scopes(quota) != scopes(old) {
        let field_path = quota.at("spec").at("scopes");
        field_path.invalid_as(field_path.value.clone(), "field is immutable");
    }
}

pub fn quota_status_update(quota: At<'_>, old: At<'_>) {
    meta::update(quota.at("metadata"), old.at("metadata"));
    resource_list(quota.at("status").at("hard"));
    resource_list(quota.at("status").at("used"));
}

fn is_valid_for(scope: &str, resource: &str) -> bool {
    const COMPUTE: [&str; 6] = ["cpu", "memory", "limits.cpu", "limits.memory", "requests.cpu", "requests.memory"];
    match scope {
        "BestEffort" => resource == "pods",
        "VolumeAttributesClass" => ["persistentvolumeclaims", "requests.storage"].contains(&resource),
        _ if SCOPES.contains(&scope) => resource == "pods" || COMPUTE.contains(&resource),
        _ => true,
    }
}

fn spec(at: At<'_>) {
    resource_list(at.at("hard"));
    let unfit = |scope: &str| {
        let names = at.at("hard").entries().map(|(name, _)| name);
        names.filter(|name| resources::is_quota_resource(name) && !is_valid_for(scope, name)).count()
    };
    let conflicting = |field_path: At<'_>, has: &dyn Fn(&str) -> bool| {
        for pair in [["BestEffort", "NotBestEffort"], ["NotTerminating", "Terminating"]] {
            if pair.into_iter().all(has) {
                field_path.invalid_as(at.at("scopes").value.clone(), "conflicting scopes");
            }
        }
    };
    let scopes = at.at("scopes");
    for scope in scopes.texts() {
        if !SCOPES.contains(&scope) {
            scopes.invalid("unsupported scope");
        }
        for _ in 0..unfit(scope) {
            scopes.invalid("unsupported scope applied to resource");
        }
    }
    if !scopes.is_empty() {
        conflicting(scopes, &|scope| scopes.texts().any(|other| other == scope));
    }
    let selector = at.at("scopeSelector");
    if !selector.is_set() {
        return;
    }
    let list = selector.at("matchExpressions");
    for requirement in list.items() {
        // Upstream's field paths omit the index of the requirement.
        let part = |name: &'static str| requirement.at(name).under(list, name);
        let scope = part("scopeName");
        let operator = part("operator");
        let values = part("values");
        if !SCOPES.contains(&scope.text()) {
            scope.invalid("unsupported scope");
        }
        for _ in 0..unfit(scope.text()) {
            let rendered = super::internal::rendered(selector.value, "core/v1.ScopeSelector");
            list.invalid_text(&rendered, "unsupported scope applied to resource");
        }
        let needs_exists = !["PriorityClass", "VolumeAttributesClass"].contains(&scope.text());
        if needs_exists && SCOPES.contains(&scope.text()) && operator.text() != "Exists" {
            operator.invalid("must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity");
        }
        match operator.text() {
            "In" | "NotIn" => {
                if values.is_empty() {
                    values.required("must be at least one value when `operator` is 'In' or 'NotIn' for scope selector");
                }
            }
            "Exists" | "DoesNotExist" => {
                if !values.is_empty() {
                    values.invalid("must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector");
                }
            }
            _ => operator.invalid("not a valid selector operator"),
        }
    }
    conflicting(list, &|scope| list.items().any(|requirement| requirement.at("scopeName").text() == scope));
}

pub fn limit_range(range: At<'_>) {
    meta::create(range.at("metadata"), true, formats::dns_subdomain);
    let mut kinds: HashSet<&str> = HashSet::new();
    for limit in range.at("spec").at("limits").items() {
        let kind = limit.at("type");
        let before = kind.count();
        kind.check_format(formats::qualified_name);
        if kind.count() == before
            && !kind.text().contains('/')
            && !["Pod", "Container", "PersistentVolumeClaim"].contains(&kind.text())
        {
            kind.invalid("must be a standard limit type or fully qualified");
        }
        if !kinds.insert(kind.text()) {
            kind.duplicate();
        }
        limits(limit, kind.text());
    }
}

fn limits(limit: At<'_>, kind: &str) {
    let check = |at: At<'_>| {
        for (name, value) in at.entries() {
            if ["Pod", "Container"].contains(&kind) {
                resources::container_resource_name(value, name);
            } else {
                resources::resource_name(value, name);
            }
        }
    };
    let min = limit.at("min");
    let max = limit.at("max");
    let ratio = limit.at("maxLimitRequestRatio");
    let default = limit.at("default");
    let request = limit.at("defaultRequest");
    check(max);
    check(min);
    if kind == "Pod" {
        for at in [default, request].into_iter().filter(|at| !at.is_empty()) {
            at.forbidden("may not be specified when `type` is 'Pod'");
        }
    } else {
        check(default);
        check(request);
    }
    if kind == "PersistentVolumeClaim" && !min.at("storage").is_set() && !max.at("storage").is_set() {
        let detail = "either minimum or maximum storage value is required, but neither was provided";
        limit.at("limits").required(detail);
    }
    check(ratio);
    let defaults = if kind == "Pod" { vec![] } else { vec![default, request] };
    let all = [min, max, ratio].into_iter().chain(defaults);
    let names: BTreeSet<&str> = all.flat_map(At::entries).map(|(name, _)| name).collect();
    for name in names {
        compare(name, limit, kind == "Pod");
    }
}

/// Checks that the minimum, maximum, defaults and ratio of one resource are consistent.
fn compare(name: &str, limit: At<'_>, is_pod: bool) {
    type Amount<'a> = Option<(At<'a>, Quantity, &'a str)>;
    let of = |kind: &'static str| -> Amount<'_> {
        let value = limit.at(kind).value.get(name)?;
        let at = limit.at(kind).entry(name)?.1;
        Some((at, super::at::quantity(value), value.as_str().unwrap_or("")))
    };
    let min = of("min");
    let max = of("max");
    let ratio = of("maxLimitRequestRatio");
    let (default, request) = if is_pod { (None, None) } else { (of("default"), of("defaultRequest")) };
    // If `more` exceeds `less`, this reports an error at `field_path` with the value `rendered`.
    let check = |more: Amount<'_>, less: Amount<'_>, field_path: Amount<'_>, rendered: Amount<'_>, texts: [&str; 2]| {
        if let (Some(more), Some(less), Some(field_path), Some(rendered)) = (more, less, field_path, rendered)
            && more.1 > less.1
        {
            let [what, than] = texts;
            field_path.0.invalid_as(rendered.2, &format!("{what} {} is {than} {}", more.2, less.2));
        }
    };
    check(min, max, min, min, ["min value", "greater than max value"]);
    check(min, request, request, request, ["min value", "greater than default request value"]);
    check(request, max, request, request, ["default request value", "greater than max value"]);
    check(request, default, request, request, ["default request value", "greater than default limit value"]);
    check(min, default, default, min, ["min value", "greater than default value"]);
    check(default, max, default, max, ["default value", "greater than max value"]);
    if let Some((at, ratio, text)) = ratio {
        if ratio < Quantity::new(1, crate::Format::Decimal) {
            at.invalid(&format!("ratio {text} is less than 1"));
        }
        if let (Some(min), Some(max)) = (min, max) {
            let most = max.1.as_f64() / min.1.as_f64();
            if ratio.as_f64() > most {
                at.invalid(&format!("ratio {text} is greater than max/min = {most:.6}"));
            }
        }
    }
    if let (Some(default), Some(request)) = (default, request)
        && !resources::is_overcommit_allowed(name)
        && default.1 != request.1
    {
        let limit = default.2;
        let wanted = request.2;
        request.0.invalid(&format!("default value {limit} must equal to defaultRequest value {wanted} in {name}"));
    }
}
