//! An RBAC PolicyRule: which actions it allows, and which other rules it covers.

use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::super::Action;

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    pub verbs: Vec<String>,
    pub groups: Vec<String>,
    pub resources: Vec<String>,
    pub names: Vec<String>,
    pub paths: Vec<String>,
}

impl Rule {
    /// Parses an entry of a role's `rules`.
    pub fn parse(rule: &Object) -> Self {
        let texts = |field: &str| -> Vec<String> {
            rule.items(field).iter().filter_map(Value::as_str).map(str::to_owned).collect()
        };
        Self {
            verbs: texts("/verbs"),
            groups: texts("/apiGroups"),
            resources: texts("/resources"),
            names: texts("/resourceNames"),
            paths: texts("/nonResourceURLs"),
        }
    }

    pub(crate) fn to_object(&self) -> Object {
        let mut rule = json!({ "verbs": self.verbs });
        for (field, texts) in [
            ("apiGroups", &self.groups),
            ("resources", &self.resources),
            ("resourceNames", &self.names),
            ("nonResourceURLs", &self.paths),
        ] {
            if !texts.is_empty() {
                rule[field] = json!(texts);
            }
        }
        rule
    }

    pub fn allows(&self, action: &Action<'_>) -> bool {
        if !has(&self.verbs, action.verb) && !has(&self.verbs, "*") {
            return false;
        }
        if !action.is_resource() {
            return self.paths.iter().any(|path| path_covers(path, action.path));
        }
        (has(&self.groups, action.group) || has(&self.groups, "*"))
            && self.resources.iter().any(|resource| resource_matches(resource, action))
            && (self.names.is_empty() || has(&self.names, action.name))
    }

    /// Whether this rule allows everything that `other` allows. `other` must come from [`Rule::breakdown`].
    fn covers(&self, other: &Rule) -> bool {
        let all = |own: &[String], others: &[String]| others.iter().all(|item| has(own, item));
        (has(&self.verbs, "*") || all(&self.verbs, &other.verbs))
            && (has(&self.groups, "*") || all(&self.groups, &other.groups))
            && (has(&self.resources, "*")
                || other.resources.iter().all(|resource| {
                    has(&self.resources, resource)
                        || resource.split_once('/').is_some_and(|(_, sub)| has(&self.resources, &format!("*/{sub}")))
                }))
            && (self.names.is_empty() || (!other.names.is_empty() && all(&self.names, &other.names)))
            && other.paths.iter().all(|path| self.paths.iter().any(|own| path_covers(own, path)))
    }

    /// Splits the rule into rules with a single verb, group, resource and name, or a single verb and path.
    fn breakdown(&self) -> Vec<Rule> {
        let mut rules: Vec<Rule> = Vec::new();
        let one = |text: &String| vec![text.clone()];
        let names: Vec<Vec<String>> =
            if self.names.is_empty() { vec![Vec::new()] } else { self.names.iter().map(one).collect() };
        for group in &self.groups {
            for resource in &self.resources {
                for verb in &self.verbs {
                    for names in &names {
                        rules.push(Rule {
                            verbs: one(verb),
                            groups: one(group),
                            resources: one(resource),
                            names: names.clone(),
                            paths: Vec::new(),
                        });
                    }
                }
            }
        }
        for path in &self.paths {
            for verb in &self.verbs {
                rules.push(Rule { verbs: one(verb), paths: one(path), ..Rule::default() });
            }
        }
        rules
    }

    /// Formats the rule for error messages.
    pub fn describe(&self) -> String {
        let parts: Vec<String> = [
            ("APIGroups", &self.groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.paths),
            ("ResourceNames", &self.names),
            ("Verbs", &self.verbs),
        ]
        .iter()
        .filter(|(_, texts)| !texts.is_empty())
        .map(|(name, texts)| format!("{name}:{}", quoted(texts)))
        .collect();
        format!("{{{}}}", parts.join(", "))
    }
}

/// Formats a list like Go's `%q`: `["a" "b"]`.
pub fn quoted(texts: &[String]) -> String {
    let texts: Vec<String> = texts.iter().map(|text| format!("{text:?}")).collect();
    format!("[{}]", texts.join(" "))
}

/// The parts of `wanted` that no rule in `held` covers, broken down into single-item rules.
pub fn missing(held: &[Rule], wanted: &[Rule]) -> Vec<Rule> {
    wanted.iter().flat_map(Rule::breakdown).filter(|rule| !held.iter().any(|own| own.covers(rule))).collect()
}

/// Merges rules that have a single group and resource and differ only in their verbs.
pub fn compact(rules: Vec<Rule>) -> Vec<Rule> {
    let mut compacted: Vec<Rule> = Vec::new();
    for rule in rules {
        let simple = rule.groups.len() == 1 && rule.resources.len() == 1 && rule.paths.is_empty();
        let same = |other: &&mut Rule| {
            simple && other.groups == rule.groups && other.resources == rule.resources && other.names == rule.names
        };
        match compacted.iter_mut().find(same) {
            Some(other) => other.verbs.extend(rule.verbs),
            None => compacted.push(rule),
        }
    }
    compacted
}

fn has(texts: &[String], text: &str) -> bool {
    texts.iter().any(|own| own == text)
}

fn resource_matches(rule: &str, action: &Action<'_>) -> bool {
    if rule == "*" {
        return true;
    }
    match rule.split_once('/') {
        // A SubjectAccessReview may give `pods/log` as the resource.
        _ if action.subresource.is_empty() => rule == action.resource,
        None => false,
        Some((resource, subresource)) => {
            subresource == action.subresource && (resource == "*" || resource == action.resource)
        }
    }
}

fn path_covers(rule: &str, path: &str) -> bool {
    rule == path || rule.ends_with('*') && path.starts_with(rule.trim_end_matches('*'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(verbs: &str, groups: &str, resources: &str, names: &str) -> Rule {
        let list = |texts: &str| texts.split_whitespace().map(|text| text.replace("core", "")).collect();
        Rule {
            verbs: list(verbs),
            groups: list(groups),
            resources: list(resources),
            names: list(names),
            paths: Vec::new(),
        }
    }

    #[test]
    fn a_rule_allows_what_its_lists_name() {
        let pods = Action { verb: "get", resource: "pods", name: "web", namespace: "default", ..Action::default() };
        let exec = Action { subresource: "exec", ..pods };
        let cases = [
            (rule("get", "core", "pods", ""), &pods, true),
            (rule("*", "*", "*", ""), &exec, true),
            (rule("list", "core", "pods", ""), &pods, false),
            (rule("get", "apps", "pods", ""), &pods, false),
            (rule("get", "core", "pods", ""), &exec, false),
            (rule("get", "core", "pods/exec", ""), &exec, true),
            (rule("get", "core", "*/exec", ""), &exec, true),
            (rule("get", "core", "pods/*", ""), &exec, false),
            (rule("get", "core", "pods", "web"), &pods, true),
            (rule("get", "core", "pods", "api"), &pods, false),
        ];
        for (rule, action, allowed) in cases {
            assert_eq!(rule.allows(action), allowed, "{rule:?} {action:?}");
        }
    }

    #[test]
    fn a_rule_for_paths_may_end_in_a_star() {
        let rule =
            Rule { verbs: vec!["get".into()], paths: vec!["/healthz".into(), "/api/*".into()], ..Rule::default() };
        for (path, allowed) in [("/healthz", true), ("/healthz/x", false), ("/api/v1", true), ("/api", false)] {
            assert_eq!(rule.allows(&Action { verb: "get", path, ..Action::default() }), allowed, "{path}");
        }
    }

    #[test]
    fn missing_rules_are_reported_in_compact_form() {
        let held = [rule("get list", "core", "pods", ""), rule("get", "core", "secrets", "a")];
        let wanted = [rule("get update delete", "core", "pods", "x"), rule("get", "core", "secrets", "a b")];
        let missing: Vec<String> = compact(missing(&held, &wanted)).iter().map(Rule::describe).collect();
        assert_eq!(
            missing,
            [
                r#"{APIGroups:[""], Resources:["pods"], ResourceNames:["x"], Verbs:["update" "delete"]}"#,
                r#"{APIGroups:[""], Resources:["secrets"], ResourceNames:["b"], Verbs:["get"]}"#,
            ]
        );
    }
}
