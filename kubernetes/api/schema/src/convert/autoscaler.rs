//! HorizontalPodAutoscaler conversion. `autoscaling/v1` has only a CPU target, so the other fields round-trip through
//! annotations in upstream's format.

use serde_json::{Map, Value, json};

use super::items;
use crate::codec::write_value;

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";

/// The field of each metric source type, in serialization order.
const SOURCES: [&str; 5] = ["object", "pods", "resource", "containerResource", "external"];

type Fields = Map<String, Value>;

/// Builds a JSON object with the fields in the given order, omitting absent ones.
fn ordered(fields: &[(&str, Option<String>)]) -> String {
    let present = fields.iter().filter_map(|(name, value)| Some(format!("\"{name}\":{}", value.as_ref()?)));
    format!("{{{}}}", present.collect::<Vec<String>>().join(","))
}

fn text(value: &Value) -> String {
    let mut out = Vec::new();
    write_value(value, &mut out);
    String::from_utf8(out).expect("JSON is UTF-8")
}

fn at(value: &Value, pointer: &str) -> Option<String> {
    value.pointer(pointer).filter(|value| !value.is_null()).map(text)
}

/// Reads a quantity that is required in v1, defaulting to zero.
fn amount(value: &Value, pointer: &str) -> Option<String> {
    at(value, pointer).or_else(|| Some("\"0\"".to_owned()))
}

fn is_cpu_utilization(metric: &Value) -> bool {
    metric["type"] == "Resource"
        && metric["resource"]["name"] == "cpu"
        && !metric["resource"]["target"]["averageUtilization"].is_null()
}

/// Serializes a metric spec, or a metric status if `is_current`, in its v1 form.
fn metric_to_v1(metric: &Value, is_current: bool) -> String {
    let source = |name: &'static str| -> Option<String> {
        let source = metric.get(name).filter(|source| !source.is_null())?;
        // Specs and statuses have the same structure with different field names.
        let (target, value, average, utilization) = if is_current {
            ("/current", "currentValue", "currentAverageValue", "currentAverageUtilization")
        } else {
            ("/target", "targetValue", "targetAverageValue", "targetAverageUtilization")
        };
        let part = |field: &str| format!("{target}/{field}");
        let needed = |field: &str| if is_current { amount(source, &part(field)) } else { at(source, &part(field)) };
        let reference = source.get("describedObject").map(|object| {
            ordered(&[
                ("kind", at(object, "/kind").or_else(|| Some("\"\"".to_owned()))),
                ("name", at(object, "/name").or_else(|| Some("\"\"".to_owned()))),
                ("apiVersion", at(object, "/apiVersion")),
            ])
        });
        let metric_name = at(source, "/metric/name");
        let selector = at(source, "/metric/selector");
        Some(match name {
            "object" => ordered(&[
                ("target", reference),
                ("metricName", metric_name),
                (value, amount(source, &part("value"))),
                ("selector", selector),
                ("averageValue", at(source, &part("averageValue"))),
            ]),
            "pods" => ordered(&[
                ("metricName", metric_name),
                (average, amount(source, &part("averageValue"))),
                ("selector", selector),
            ]),
            "external" => ordered(&[
                ("metricName", metric_name),
                ("metricSelector", selector),
                (value, needed("value")),
                (average, at(source, &part("averageValue"))),
            ]),
            _ => ordered(&[
                ("name", at(source, "/name")),
                (utilization, at(source, &part("averageUtilization"))),
                (average, needed("averageValue")),
                ("container", at(source, "/container")),
            ]),
        })
    };
    let mut fields = vec![("type", at(metric, "/type"))];
    fields.extend(SOURCES.map(|name| (name, source(name))));
    ordered(&fields)
}

/// Converts a metric spec or status from its v1 form.
fn metric_from_v1(metric: &Value, is_current: bool) -> Value {
    let mut new = json!({"type": metric["type"]});
    for name in SOURCES {
        let Some(source) = metric.get(name).filter(|source| !source.is_null()) else { continue };
        let prefix = if is_current { "current" } else { "target" };
        let read = |field: &str| source.get(format!("{prefix}{field}")).cloned().unwrap_or_default();
        let mut value = read("Value");
        let utilization = read("AverageUtilization");
        let average = if name == "object" { source["averageValue"].clone() } else { read("AverageValue") };
        let is_by_value = match name {
            "object" => average.is_null(),
            "external" => !value.is_null(),
            _ => false,
        };
        if name == "object" && !is_by_value && !is_current && value == "0" {
            value = Value::Null;
        }
        let mut amounts = json!({"value": value, "averageValue": average, "averageUtilization": utilization});
        if !is_current {
            let by_average = if utilization.is_null() { "AverageValue" } else { "Utilization" };
            amounts["type"] = json!(if is_by_value { "Value" } else { by_average });
        }
        let mut converted = Map::new();
        if name == "resource" || name == "containerResource" {
            converted.insert("name".to_owned(), source["name"].clone());
            if name == "containerResource" {
                converted.insert("container".to_owned(), source["container"].clone());
            }
        } else {
            let selector = if name == "external" { "metricSelector" } else { "selector" };
            converted.insert("metric".to_owned(), json!({"name": source["metricName"], "selector": source[selector]}));
        }
        if name == "object" {
            converted.insert("describedObject".to_owned(), source["target"].clone());
        }
        converted.insert(prefix.to_owned(), amounts);
        new[name] = Value::Object(converted);
    }
    new
}

/// Serializes the behavior as upstream's internal type does, with capitalized names and no omitted fields.
fn behavior_to_v1(behavior: &Value) -> String {
    let null = || Some("null".to_owned());
    let rules = |name: &str| -> Option<String> {
        let Some(rules) = behavior.get(name).filter(|rules| !rules.is_null()) else { return null() };
        let policies = rules.get("policies").and_then(Value::as_array).map(|policies| {
            let policies = policies.iter().map(|policy| {
                ordered(&[
                    ("Type", at(policy, "/type")),
                    ("Value", at(policy, "/value")),
                    ("PeriodSeconds", at(policy, "/periodSeconds")),
                ])
            });
            format!("[{}]", policies.collect::<Vec<String>>().join(","))
        });
        Some(ordered(&[
            ("StabilizationWindowSeconds", at(rules, "/stabilizationWindowSeconds").or_else(null)),
            ("SelectPolicy", at(rules, "/selectPolicy").or_else(null)),
            ("Policies", policies.or_else(null)),
            ("Tolerance", at(rules, "/tolerance").or_else(null)),
        ]))
    };
    ordered(&[("ScaleUp", rules("scaleUp")), ("ScaleDown", rules("scaleDown"))])
}

/// Lowercases the first letter of each key and drops null fields.
fn behavior_from_v1(value: Value) -> Value {
    match value {
        Value::Object(map) => {
            let fields = map.into_iter().filter(|(_, value)| !value.is_null()).map(|(name, value)| {
                let mut letters = name.chars();
                let first = letters.next().map(|letter| letter.to_ascii_lowercase());
                (first.into_iter().chain(letters).collect::<String>(), behavior_from_v1(value))
            });
            Value::Object(fields.collect())
        }
        Value::Array(items) => items.into_iter().map(behavior_from_v1).collect(),
        other => other,
    }
}

fn part<'f>(hpa: &'f mut Fields, name: &str) -> &'f mut Fields {
    let value = hpa.entry(name).or_insert_with(|| json!({}));
    if !value.is_object() {
        *value = json!({});
    }
    value.as_object_mut().expect("the value was just set to an object")
}

pub(super) fn to_v1(hpa: &mut Fields) {
    let spec = part(hpa, "spec");
    let metrics = spec.remove("metrics").unwrap_or_default();
    let behavior = spec.remove("behavior").filter(|behavior| !behavior.is_null());
    let (cpu, others): (Vec<&Value>, Vec<&Value>) =
        metrics.as_array().into_iter().flatten().partition(|metric| is_cpu_utilization(metric));
    if let Some(metric) = cpu.first() {
        let percent = metric["resource"]["target"]["averageUtilization"].clone();
        spec.insert("targetCPUUtilizationPercentage".to_owned(), percent);
    }
    let status = part(hpa, "status");
    let current = status.remove("currentMetrics").unwrap_or_default();
    let current: Vec<&Value> = current.as_array().into_iter().flatten().collect();
    for metric in &current {
        let percent = &metric["resource"]["current"]["averageUtilization"];
        if metric["type"] == "Resource" && metric["resource"]["name"] == "cpu" && !percent.is_null() {
            status.insert("currentCPUUtilizationPercentage".to_owned(), percent.clone());
        }
    }
    let conditions: Vec<String> = items(status, "conditions")
        .map(|condition| {
            let condition = Value::Object(std::mem::take(condition));
            ordered(&[
                ("type", at(&condition, "/type")),
                ("status", at(&condition, "/status")),
                ("lastTransitionTime", at(&condition, "/lastTransitionTime").or_else(|| Some("null".to_owned()))),
                ("reason", at(&condition, "/reason")),
                ("message", at(&condition, "/message")),
                ("observedGeneration", at(&condition, "/observedGeneration")),
            ])
        })
        .collect();
    status.remove("conditions");
    let list = |items: Vec<String>| (!items.is_empty()).then(|| format!("[{}]", items.join(",")));
    let written = [
        (METRICS, list(others.into_iter().map(|metric| metric_to_v1(metric, false)).collect())),
        (CURRENT_METRICS, list(current.into_iter().map(|metric| metric_to_v1(metric, true)).collect())),
        (BEHAVIOR, behavior.as_ref().map(behavior_to_v1)),
        (CONDITIONS, list(conditions)),
    ];
    let metadata = part(hpa, "metadata");
    for (name, value) in written {
        if let Some(value) = value {
            part(metadata, "annotations").insert(name.to_owned(), value.into());
        }
    }
}

pub(super) fn from_v1(hpa: &mut Fields) {
    let annotations = part(part(hpa, "metadata"), "annotations");
    let mut read = |name: &str| -> Option<Value> { serde_json::from_str(annotations.remove(name)?.as_str()?).ok() };
    let others = read(METRICS);
    let current = read(CURRENT_METRICS);
    let behavior = read(BEHAVIOR);
    let conditions = read(CONDITIONS);
    let converted = |metrics: Option<&Value>, is_current: bool| -> Vec<Value> {
        let metrics = metrics.and_then(Value::as_array).into_iter().flatten();
        metrics.map(|metric| metric_from_v1(metric, is_current)).collect()
    };
    let cpu = |percent: Value| json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": percent}});
    let spec = part(hpa, "spec");
    let mut metrics = converted(others.as_ref(), false);
    match spec.remove("targetCPUUtilizationPercentage").filter(|percent| !percent.is_null()) {
        Some(percent) => metrics.push(json!({"type": "Resource", "resource": cpu(percent)})),
        None if metrics.is_empty() => metrics.push(json!({"type": "Resource", "resource": cpu(json!(80))})),
        None => {}
    }
    spec.insert("metrics".to_owned(), metrics.into());
    if let Some(behavior) = behavior.map(behavior_from_v1).filter(|behavior| *behavior != json!({})) {
        spec.insert("behavior".to_owned(), behavior);
    }
    let status = part(hpa, "status");
    let percent = status.remove("currentCPUUtilizationPercentage").filter(|percent| !percent.is_null());
    let mut current = converted(current.as_ref(), true);
    if let Some(percent) = percent.filter(|_| current.is_empty()) {
        let state = json!({"name": "cpu", "current": {"averageUtilization": percent}});
        current.push(json!({"type": "Resource", "resource": state}));
    }
    if !current.is_empty() {
        status.insert("currentMetrics".to_owned(), current.into());
    }
    if let Some(conditions) = conditions {
        status.insert("conditions".to_owned(), conditions);
    }
}
