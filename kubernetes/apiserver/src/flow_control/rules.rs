//! Matches requests against the rules of a FlowSchema.

use schema::{Object, ObjectExt};
use serde_json::Value;

use crate::api::{RequestInfo, User};

fn contains_or_wildcard(list: &Value, wanted: &str) -> bool {
    list.as_array().into_iter().flatten().any(|item| item == "*" || item == wanted)
}

/// Whether any rule of the FlowSchema matches the request.
pub fn matches(schema: &Object, user: &User, info: &RequestInfo) -> bool {
    schema.items("/spec/rules").iter().any(|rule| {
        rule.items("/subjects").iter().any(|subject| matches_subject(subject, user))
            && if info.is_resource {
                rule.items("/resourceRules").iter().any(|rule| matches_resource_rule(rule, info))
            } else {
                rule.items("/nonResourceRules").iter().any(|rule| matches_non_resource_rule(rule, info))
            }
    })
}

fn matches_subject(subject: &Value, user: &User) -> bool {
    match subject.text("/kind") {
        "Group" => {
            let name = subject.text("/group/name");
            name == "*" || user.groups.iter().any(|group| group == name)
        }
        "User" => matches!(subject.text("/user/name"), name if name == "*" || name == user.name),
        _ => {
            let account = &subject["serviceAccount"];
            let own = user.name.strip_prefix("system:serviceaccount:").and_then(|name| name.split_once(':'));
            own.is_some_and(|(namespace, name)| {
                account.text("/namespace") == namespace
                    && matches!(account.text("/name"), wanted if wanted == "*" || wanted == name)
            })
        }
    }
}

fn matches_resource_rule(rule: &Value, info: &RequestInfo) -> bool {
    let full = if info.subresource.is_empty() {
        info.resource.clone()
    } else {
        format!("{}/{}", info.resource, info.subresource)
    };
    let is_in_scope = if info.namespace.is_empty() {
        rule["clusterScope"] == true
    } else {
        contains_or_wildcard(&rule["namespaces"], &info.namespace)
    };
    is_in_scope
        && contains_or_wildcard(&rule["verbs"], info.verb.as_str())
        && contains_or_wildcard(&rule["apiGroups"], &info.group)
        && contains_or_wildcard(&rule["resources"], &full)
}

fn matches_non_resource_rule(rule: &Value, info: &RequestInfo) -> bool {
    let paths = rule.items("/nonResourceURLs").iter().filter_map(Value::as_str);
    let mut paths = paths.map(|path| (path.strip_suffix('*'), path));
    contains_or_wildcard(&rule["verbs"], info.verb.as_str())
        && paths.any(|(prefix, path)| prefix.map_or(path == info.path, |prefix| info.path.starts_with(prefix)))
}
