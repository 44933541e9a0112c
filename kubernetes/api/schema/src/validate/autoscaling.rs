//! Validation of HorizontalPodAutoscaler (v2) and Scale (`pkg/apis/autoscaling/validation`).

use super::at::At;
use super::{formats, meta, resources};

pub fn scale(scale: At<'_>) {
    meta::create(scale.at("metadata"), true, formats::dns_subdomain);
    scale.at("spec").at("replicas").not_negative();
}

pub fn autoscaler(scaler: At<'_>, old: Option<At<'_>>) {
    match old {
        Some(old) => meta::update(scaler.at("metadata"), old.at("metadata")),
        None => meta::create(scaler.at("metadata"), true, formats::dns_subdomain),
    }
    let spec = scaler.at("spec");
    let min = spec.at("minReplicas");
    let max = spec.at("maxReplicas");
    if min.is_set() && min.int() < 0 {
        min.invalid("must be greater than or equal to 0");
    }
    match max.int() {
        0 => max.required("must be set and greater than 0"),
        ..0 => max.invalid("must be greater than or equal to 1"),
        _ => {}
    }
    if min.is_set() && max.int() < min.int() {
        max.invalid_as(max.int(), "must be greater than or equal to `minReplicas`");
    }
    let target = spec.at("scaleTargetRef");
    reference(target);
    let is_known = |name: &'static str| {
        old.is_some_and(|old| old.at("spec").at("scaleTargetRef").at(name).text() == target.at(name).text())
    };
    let is_core = !target.at("apiVersion").text().contains('/');
    // ReplicationController is the only scalable kind in the core group.
    if is_core && target.at("kind").text() != "ReplicationController" && !(is_known("apiVersion") && is_known("kind")) {
        target.at("apiVersion").invalid("apiVersion must specify API group");
    }
    spec.at("metrics").items().for_each(metric);
    if min.is_set() && min.int() == 0 {
        let has_other = |metric: At<'_>| ["Object", "External"].contains(&metric.at("type").text());
        if !spec.at("metrics").items().any(has_other) {
            let detail = "must specify at least one Object or External metric to support scaling to zero replicas";
            spec.at("metrics").forbidden(detail);
        }
    }
    for direction in ["scaleUp", "scaleDown"] {
        rules(spec.at("behavior").at(direction));
    }
}

pub fn autoscaler_status(scaler: At<'_>, old: At<'_>) {
    meta::update(scaler.at("metadata"), old.at("metadata"));
    scaler.at("status").at("currentReplicas").not_negative();
    scaler.at("status").at("desiredReplicas").not_negative();
}

fn reference(at: At<'_>) {
    for name in ["kind", "name"] {
        if at.at(name).require() {
            at.at(name).check_format(formats::path_segment);
        }
    }
    let version = at.at("apiVersion");
    if version.text().matches('/').count() > 1 {
        version.invalid(&format!("unexpected GroupVersion string: {}", version.text()));
    }
}

fn rules(at: At<'_>) {
    if !at.is_set() {
        return;
    }
    let window = at.at("stabilizationWindowSeconds");
    if window.int() < 0 {
        window.invalid("must be greater than or equal to zero");
    }
    if window.int() > 3600 {
        window.invalid("must be less than or equal to 3600");
    }
    if at.at("selectPolicy").is_set() {
        at.at("selectPolicy").one_of(&["Disabled", "Max", "Min"]);
    }
    if at.at("policies").is_empty() {
        at.at("policies").required("must specify at least one Policy");
    }
    for policy in at.at("policies").items() {
        policy.at("type").one_of(&["Percent", "Pods"]);
        policy.at("value").positive();
        policy.at("periodSeconds").positive();
        if policy.at("periodSeconds").int() > 1800 {
            policy.at("periodSeconds").invalid("must be less than or equal to 1800");
        }
    }
    if at.at("tolerance").is_set() {
        resources::not_negative(at.at("tolerance"));
    }
}

fn metric(at: At<'_>) {
    const TYPES: [&str; 5] = ["ContainerResource", "External", "Object", "Pods", "Resource"];
    const FIELDS: [(&str, &str); 5] = [
        ("Object", "object"),
        ("External", "external"),
        ("Pods", "pods"),
        ("Resource", "resource"),
        ("ContainerResource", "containerResource"),
    ];
    let kind = at.at("type");
    if kind.is_empty() {
        kind.required("must specify a metric source type");
    }
    kind.one_of(&TYPES);
    let present: Vec<&'static str> =
        FIELDS.iter().map(|(_, field)| *field).filter(|field| at.at(field).is_set()).collect();
    if let Some(first) = present.first() {
        source(at.at(first), first);
    }
    let expected = FIELDS.iter().find(|(name, _)| *name == kind.text()).map(|(_, field)| *field);
    match expected {
        Some(field) if !at.at(field).is_set() => {
            at.at(field).required("must populate information for the given metric source");
        }
        Some(_) => {}
        None => {
            kind.one_of(&TYPES);
        }
    }
    if present.len() != 1 {
        for field in present.into_iter().filter(|field| Some(*field) != expected) {
            at.at(field).forbidden("must populate the given metric source only");
        }
    }
}

fn source(at: At<'_>, kind: &str) {
    if kind == "object" {
        reference(at.at("describedObject"));
    }
    if kind.ends_with("esource") {
        let name = at.at("name");
        let container = at.at_unchecked("container");
        if name.is_empty() {
            name.required("must specify a resource name");
        } else if kind == "containerResource" {
            resources::container_resource_name(name, name.text());
        }
        if kind == "containerResource" {
            if container.is_empty() {
                container.required("must specify a container");
            } else {
                container.check_format(formats::dns_label);
            }
        }
    } else {
        let name = at.at("metric").at("name");
        if name.is_empty() {
            name.required("must specify a metric name");
        } else {
            name.check_format(formats::path_segment);
        }
    }
    let target = at.at("target");
    let value = target.at("value");
    let average = target.at("averageValue");
    let utilization = target.at("averageUtilization");
    if target.at("type").is_empty() {
        target.at("type").required("must specify a metric target type");
    }
    if !["Utilization", "Value", "AverageValue"].contains(&target.at("type").text()) {
        target.at("type").invalid("must be either Utilization, Value, or AverageValue");
    }
    for amount in [value, average].into_iter().filter(|amount| amount.is_set()) {
        if amount.quantity().is_negative() || amount.quantity().is_zero() {
            amount.invalid("must be positive");
        }
    }
    if utilization.is_set() && utilization.int() < 1 {
        utilization.invalid("must be greater than 0");
    }
    match kind {
        "object" if !value.is_set() && !average.is_set() => {
            average.required("must set either a target value or averageValue");
        }
        "external" if !value.is_set() && !average.is_set() => {
            average.required("must set either a target value for metric or a per-pod target");
        }
        "external" if value.is_set() && average.is_set() => {
            value.forbidden("may not set both a target value for metric and a per-pod target");
        }
        "pods" if !average.is_set() => average.required("must specify a positive target averageValue"),
        "resource" | "containerResource" => match (utilization.is_set(), average.is_set()) {
            (false, false) => utilization.required("must set either a target raw value or a target utilization"),
            (true, true) => average.forbidden("may not set both a target raw value and a target utilization"),
            _ => {}
        },
        _ => {}
    }
}
