//! Audit policy evaluation: the first matching rule determines a request's audit level.

use schema::{Object, ObjectExt};
use serde_json::Value;

use crate::api::{RequestInfo, User};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    None,
    Metadata,
    Request,
    RequestResponse,
}

impl Level {
    fn read(text: &str) -> Level {
        match text {
            "Metadata" => Level::Metadata,
            "Request" => Level::Request,
            "RequestResponse" => Level::RequestResponse,
            _ => Level::None,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Level::None => "None",
            Level::Metadata => "Metadata",
            Level::Request => "Request",
            Level::RequestResponse => "RequestResponse",
        }
    }
}

/// What to record for a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub level: Level,
    pub omitted_stages: Vec<String>,
    pub omits_managed_fields: bool,
}

fn texts<'a>(rule: &'a Value, field: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    rule[field].as_array().map_or(&[] as &[Value], Vec::as_slice).iter().filter_map(Value::as_str)
}

/// An absent list matches everything.
fn allows(rule: &Value, field: &str, wanted: &str) -> bool {
    rule.get(field).is_none() || texts(rule, field).any(|text| text == wanted)
}

/// Evaluates an `audit.k8s.io/v1` Policy. A request that matches no rule is not audited.
pub fn decide(policy: &Object, user: &User, info: &RequestInfo) -> Decision {
    let mut decision = Decision { level: Level::None, omitted_stages: Vec::new(), omits_managed_fields: false };
    if let Some(rule) = policy.items("/rules").iter().find(|rule| rule_matches(rule, user, info)) {
        decision.level = Level::read(rule.text("/level"));
        decision.omitted_stages =
            texts(policy, "omitStages").chain(texts(rule, "omitStages")).map(str::to_owned).collect();
        decision.omits_managed_fields =
            rule["omitManagedFields"].as_bool().unwrap_or_else(|| policy.flag("/omitManagedFields"));
    }
    decision
}

fn rule_matches(rule: &Value, user: &User, info: &RequestInfo) -> bool {
    let is_their_group = || user.groups.iter().any(|group| texts(rule, "userGroups").any(|wanted| wanted == group));
    if !allows(rule, "users", &user.name)
        || rule.get("userGroups").is_some() && !is_their_group()
        || !allows(rule, "verbs", info.verb.as_str())
    {
        return false;
    }
    let resources = rule.items("/resources");
    let paths = rule.get("nonResourceURLs");
    if !info.is_resource {
        let is_path = |wanted: &str| match wanted.strip_suffix('*') {
            Some(prefix) => info.path.starts_with(prefix),
            None => info.path == wanted,
        };
        return match paths {
            Some(_) => texts(rule, "nonResourceURLs").any(is_path),
            None => resources.is_empty() && rule.get("namespaces").is_none(),
        };
    }
    if paths.is_some() && resources.is_empty() {
        return false;
    }
    let full = if info.subresource.is_empty() {
        info.resource.clone()
    } else {
        format!("{}/{}", info.resource, info.subresource)
    };
    let is_resource = |of: &Value| {
        let any_part = format!("*/{}", info.subresource);
        let all_parts = format!("{}/*", info.resource);
        let is_named = of.items("/resources").is_empty()
            || texts(of, "resources").any(|name| name == "*" || name == full || name == all_parts || name == any_part);
        let names = of.items("/resourceNames");
        [info.group.as_str(), "*"].contains(&of.text("/group"))
            && is_named
            && (names.is_empty() || names.iter().any(|name| *name == info.name))
    };
    allows(rule, "namespaces", &info.namespace) && (resources.is_empty() || resources.iter().any(is_resource))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::Verb;

    #[test]
    fn the_first_matching_rule_decides() {
        let policy = json!({"omitStages": ["RequestReceived"], "rules": [
            {"level": "None", "users": ["system:kube-proxy"]},
            {"level": "Metadata", "resources": [{"group": "", "resources": ["secrets", "pods/log"]}]},
            {"level": "Request", "nonResourceURLs": ["/version*"]},
            {"level": "RequestResponse", "verbs": ["create"], "resources": [{"group": "apps"}]},
        ]});
        let level = |user: &str, path: &str, group: &str, resource: &str, subresource: &str, verb: Verb| {
            let user = User { name: user.to_owned(), ..User::default() };
            let info = RequestInfo {
                verb,
                is_resource: path.is_empty(),
                path: path.to_owned(),
                group: group.to_owned(),
                version: String::new(),
                resource: resource.to_owned(),
                subresource: subresource.to_owned(),
                namespace: "a".to_owned(),
                name: String::new(),
            };
            decide(&policy, &user, &info).level
        };
        assert_eq!(level("system:kube-proxy", "", "", "secrets", "", Verb::Get), Level::None);
        assert_eq!(level("x", "", "", "secrets", "", Verb::Get), Level::Metadata);
        assert_eq!(level("x", "", "", "pods", "log", Verb::Get), Level::Metadata);
        assert_eq!(level("x", "", "", "pods", "", Verb::Get), Level::None);
        assert_eq!(level("x", "/version/", "", "", "", Verb::Get), Level::Request);
        assert_eq!(level("x", "", "apps", "deployments", "", Verb::Create), Level::RequestResponse);
    }
}
