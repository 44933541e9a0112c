//! Matches requests against the rules of a FlowSchema.

use schema::{Object, ObjectExt};
use serde_json::Value;

use crate::api::{RequestInfo, User};

/// A FlowSchema, parsed once because every request is compared with many.
#[derive(Debug)]
pub struct FlowSchema {
    pub name: String,
    pub uid: String,
    pub precedence: i64,
    pub level: String,
    distinguisher: String,
    rules: Vec<Rule>,
}

#[derive(Debug)]
struct Rule {
    subjects: Vec<Subject>,
    resources: Vec<ResourceRule>,
    others: Vec<NonResourceRule>,
}

#[derive(Debug)]
enum Subject {
    Group(String),
    User(String),
    ServiceAccount { namespace: String, name: String },
}

#[derive(Debug)]
struct ResourceRule {
    verbs: Vec<String>,
    groups: Vec<String>,
    resources: Vec<String>,
    namespaces: Vec<String>,
    is_cluster_scope: bool,
}

#[derive(Debug)]
struct NonResourceRule {
    verbs: Vec<String>,
    paths: Vec<String>,
}

fn texts(of: &Value, pointer: &str) -> Vec<String> {
    of.items(pointer).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn is_or_wildcard(pattern: &str, wanted: &str) -> bool {
    pattern == "*" || pattern == wanted
}

fn contains_or_wildcard(list: &[String], wanted: &str) -> bool {
    list.iter().any(|item| is_or_wildcard(item, wanted))
}

impl FlowSchema {
    pub fn parse(schema: &Object) -> FlowSchema {
        let rule = |rule: &Value| Rule {
            subjects: rule.items("/subjects").iter().map(Subject::parse).collect(),
            resources: rule.items("/resourceRules").iter().map(ResourceRule::parse).collect(),
            others: rule.items("/nonResourceRules").iter().map(NonResourceRule::parse).collect(),
        };
        FlowSchema {
            name: schema.name().to_owned(),
            uid: schema.uid().to_owned(),
            precedence: schema.int("/spec/matchingPrecedence").unwrap_or(0),
            level: schema.text("/spec/priorityLevelConfiguration/name").to_owned(),
            distinguisher: schema.text("/spec/distinguisherMethod/type").to_owned(),
            rules: schema.items("/spec/rules").iter().map(rule).collect(),
        }
    }

    /// Whether any rule matches the request.
    pub fn matches(&self, user: &User, info: &RequestInfo) -> bool {
        self.rules.iter().any(|rule| {
            rule.subjects.iter().any(|subject| subject.matches(user))
                && if info.is_resource {
                    rule.resources.iter().any(|rule| rule.matches(info))
                } else {
                    rule.others.iter().any(|rule| rule.matches(info))
                }
        })
    }

    /// What separates the request's flow from the others of this schema.
    pub fn distinguisher<'a>(&self, user: &'a User, info: &'a RequestInfo) -> &'a str {
        match self.distinguisher.as_str() {
            "ByUser" => &user.name,
            "ByNamespace" => &info.namespace,
            _ => "",
        }
    }
}

impl Subject {
    fn parse(subject: &Value) -> Subject {
        let text = |pointer: &str| subject.text(pointer).to_owned();
        match subject.text("/kind") {
            "Group" => Subject::Group(text("/group/name")),
            "User" => Subject::User(text("/user/name")),
            _ => Subject::ServiceAccount {
                namespace: text("/serviceAccount/namespace"),
                name: text("/serviceAccount/name"),
            },
        }
    }

    fn matches(&self, user: &User) -> bool {
        match self {
            Subject::Group(name) => name == "*" || user.groups.contains(name),
            Subject::User(name) => is_or_wildcard(name, &user.name),
            Subject::ServiceAccount { namespace, name } => {
                let own = user.name.strip_prefix("system:serviceaccount:").and_then(|name| name.split_once(':'));
                own.is_some_and(|own| namespace == own.0 && is_or_wildcard(name, own.1))
            }
        }
    }
}

impl ResourceRule {
    fn parse(rule: &Value) -> ResourceRule {
        ResourceRule {
            verbs: texts(rule, "/verbs"),
            groups: texts(rule, "/apiGroups"),
            resources: texts(rule, "/resources"),
            namespaces: texts(rule, "/namespaces"),
            is_cluster_scope: rule.flag("/clusterScope"),
        }
    }

    fn matches(&self, info: &RequestInfo) -> bool {
        let is_in_scope = match info.namespace.as_str() {
            "" => self.is_cluster_scope,
            namespace => contains_or_wildcard(&self.namespaces, namespace),
        };
        let is_resource = |pattern: &String| match info.subresource.as_str() {
            "" => is_or_wildcard(pattern, &info.resource),
            subresource => pattern == "*" || pattern.split_once('/') == Some((info.resource.as_str(), subresource)),
        };
        is_in_scope
            && contains_or_wildcard(&self.verbs, info.verb.as_str())
            && contains_or_wildcard(&self.groups, &info.group)
            && self.resources.iter().any(is_resource)
    }
}

impl NonResourceRule {
    fn parse(rule: &Value) -> NonResourceRule {
        NonResourceRule { verbs: texts(rule, "/verbs"), paths: texts(rule, "/nonResourceURLs") }
    }

    fn matches(&self, info: &RequestInfo) -> bool {
        // Unlike in RBAC, a path covers those below it also without a `*`.
        let is_path = |path: &String| {
            let prefix = path.trim_end_matches('*');
            let rest = info.path.strip_prefix(prefix);
            rest.is_some_and(|rest| {
                rest.is_empty() || rest.starts_with('/') || prefix.is_empty() || prefix.ends_with('/')
            })
        };
        contains_or_wildcard(&self.verbs, info.verb.as_str()) && self.paths.iter().any(is_path)
    }
}
