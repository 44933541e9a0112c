//! Cell expressions: a field path or a function call, with an optional fallback for an empty result.
//!
//! Examples: `spec.nodeName|<none>`, `age(metadata.creationTimestamp)`, `join(spec.template.spec.containers,name)`.

use serde_json::Value;

use super::{cluster, network, pod, workload};
use crate::object::ObjectExt;
use crate::selector::LabelSelector;
use crate::time::{self, Time};

/// The input of a cell function.
pub(super) struct CellContext<'a> {
    pub object: &'a Value,
    pub arguments: &'a [&'static str],
    pub now: Time,
}

/// Computes a cell. A result of `null` or `""` selects the fallback.
pub(super) type Function = fn(&CellContext<'_>) -> Value;

#[derive(Debug)]
pub(super) struct Cell {
    name: &'static str,
    function: Function,
    arguments: Vec<&'static str>,
    fallback: Value,
}

impl Cell {
    /// Parses an expression from `tables/columns.txt`. Panics on an unknown function.
    pub(super) fn parse(text: &'static str) -> Cell {
        let (expression, fallback) = match text.split_once('|') {
            Some((expression, fallback)) => (expression, Some(fallback)),
            None => (text, None),
        };
        let (name, arguments) = match expression.strip_suffix(')').and_then(|call| call.split_once('(')) {
            Some((name, arguments)) => (name, arguments),
            None => ("", expression),
        };
        let fallback = fallback.unwrap_or(match name {
            "age" => "<unknown>",
            "labels" | "selector" => "<none>",
            _ => "",
        });
        Cell {
            name,
            function: function(name).unwrap_or_else(|| panic!("no function {name} for a column")),
            arguments: arguments.split(',').filter(|argument| !argument.is_empty()).collect(),
            // Numbers and booleans keep their type, and any other fallback is a string.
            fallback: serde_json::from_str(fallback).unwrap_or_else(|_| fallback.into()),
        }
    }

    /// The dotted paths that the cell reads. `None` if its function does not declare them.
    pub(super) fn paths(&self) -> Option<Vec<String>> {
        let whole_lists = |path: &&str| {
            let names: Vec<&str> = path.split('.').take_while(|step| step.parse::<usize>().is_err()).collect();
            names.join(".")
        };
        let paths = match self.name {
            "join" if self.arguments.first().is_some_and(|list| whole_lists(list) == *list) => {
                return Some(vec![self.arguments.join(".")]);
            }
            "" | "text" | "age" | "duration" | "trim" | "capital" | "count" | "of" | "slashed" | "join" | "labels"
            | "selector" => &self.arguments[..],
            "condition" | "is_condition_true" | "last_condition" => &["status.conditions"],
            "served_versions" => &["spec.versions.name", "spec.versions.served", "spec.versions.storage"],
            "pod_ready" | "pod_status" | "pod_restarts" | "pod_gates" => pod::PATHS,
            "job_status" | "job_completions" | "job_duration" => workload::JOB_PATHS,
            _ => return None,
        };
        Some(paths.iter().map(whole_lists).collect())
    }

    pub(super) fn value(&self, object: &Value, now: Time) -> Value {
        match (self.function)(&CellContext { object, arguments: &self.arguments, now }) {
            Value::Null => self.fallback.clone(),
            Value::String(text) if text.is_empty() => self.fallback.clone(),
            value => value,
        }
    }
}

impl<'a> CellContext<'a> {
    /// Returns the value at the path given by the argument with this index.
    fn at(&self, number: usize) -> Option<&'a Value> {
        self.arguments.get(number).and_then(|path| at(self.object, path))
    }

    fn text(&self, number: usize) -> &'a str {
        self.at(number).and_then(Value::as_str).unwrap_or("")
    }

    pub(super) fn argument(&self) -> &'static str {
        self.arguments.first().copied().unwrap_or("")
    }

    /// Formats the time elapsed since a timestamp. Returns `null` if the timestamp is unset or invalid.
    pub(super) fn age(&self, text: &str) -> Value {
        time::parse(text).map_or(Value::Null, |then| time::human_duration((self.now - then).whole_seconds()).into())
    }
}

/// Returns the value at a dotted path such as `spec.ports.0.port`.
pub(super) fn at<'v>(value: &'v Value, path: &str) -> Option<&'v Value> {
    path.split('.').try_fold(value, |value, step| match value {
        Value::Array(items) => items.get(step.parse::<usize>().ok()?),
        _ => value.get(step),
    })
}

/// Joins the first `most` items and appends the number of remaining ones.
pub(super) fn first(mut texts: Vec<String>, most: usize, separator: &str) -> String {
    let more = texts.len().saturating_sub(most);
    texts.truncate(most);
    let shown = texts.join(separator);
    if more > 0 { format!("{shown} + {more} more...") } else { shown }
}

/// Formats a value, without quotes if it is a string.
pub(super) fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn function(name: &str) -> Option<Function> {
    Some(match name {
        "" => |context| context.at(0).cloned().unwrap_or_default(),
        "text" => |context| context.at(0).map(plain).into(),
        "age" => |context| context.age(context.text(0)),
        "duration" => |context| context.at(0).and_then(Value::as_i64).map(time::human_duration).into(),
        "trim" => |context| context.text(0).trim().into(),
        "capital" => |context| match context.at(0) {
            Some(Value::Bool(is_true)) => if *is_true { "True" } else { "False" }.into(),
            _ => Value::Null,
        },
        "count" => |context| {
            let counts = (0..context.arguments.len()).filter_map(|number| context.at(number));
            counts
                .map(|value| value.as_array().map_or_else(|| value.as_object().map_or(0, |map| map.len()), Vec::len))
                .sum::<usize>()
                .into()
        },
        "of" => |context| {
            let number = |at: usize| context.at(at).and_then(Value::as_i64).unwrap_or(0);
            format!("{}/{}", number(0), number(1)).into()
        },
        // The cell is empty only if both parts are absent.
        "slashed" => |context| match (context.at(0), context.at(1)) {
            (None, None) => Value::Null,
            _ => format!("{}/{}", context.text(0), context.text(1)).into(),
        },
        "join" => |context| {
            let field = context.arguments.get(1);
            let items = context.at(0).and_then(Value::as_array).into_iter().flatten();
            let texts = items.map(|item| {
                field.map_or_else(|| plain(item), |field| plain(item.get(field).unwrap_or(&Value::from(""))))
            });
            texts.collect::<Vec<String>>().join(",").into()
        },
        "labels" => |context| labels(context.at(0)).into(),
        "selector" => |context| match LabelSelector::from_object(context.at(0).unwrap_or(&Value::Null)) {
            Ok(selector) if selector.is_nothing() => Value::Null,
            Ok(selector) => selector.to_string().into(),
            Err(_) => "<error>".into(),
        },
        "condition" => |context| {
            context.object.condition(context.argument()).map(|found| found["status"].clone()).unwrap_or_default()
        },
        "is_condition_true" => |context| context.object.is_condition_true(context.argument()).into(),
        "last_condition" => |context| {
            let is_known = |kind: &&str| context.arguments[1..].contains(kind);
            let holding = context.object.items("/status/conditions").iter().filter(|found| found["status"] == "True");
            holding.map(|found| found.text("/type")).rfind(is_known).unwrap_or(context.argument()).into()
        },
        _ => {
            return cluster::function(name)
                .or_else(|| network::function(name))
                .or_else(|| pod::function(name))
                .or_else(|| workload::function(name));
        }
    })
}

/// Formats labels as `a=1,b=2`.
fn labels(map: Option<&Value>) -> String {
    let labels = map.and_then(Value::as_object).into_iter().flatten();
    labels.map(|(name, value)| format!("{name}={}", plain(value))).collect::<Vec<String>>().join(",")
}
