//! The ABAC authorizer: a file with one JSON policy on each line.

use schema::ObjectExt;
use serde_json::Value;

use super::{
    Action, Decision,
    error::{ConfigError, PolicyError},
};
use crate::{api::User, authentication::AUTHENTICATED};

pub struct Policies(Vec<Value>);

const VERSION: &str = "abac.authorization.kubernetes.io/v1beta1";

impl Policies {
    pub fn parse(text: &str) -> Result<Policies, ConfigError> {
        let lines = text.lines().enumerate().map(|(at, line)| (at + 1, line.trim()));
        let policies = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(|(at, line)| {
            let failed = |source| ConfigError::Policy { number: at, line: line.to_owned(), source };
            let policy: Value = serde_json::from_str(line).map_err(|error| failed(PolicyError::Syntax(error)))?;
            if policy["kind"] != "Policy" || policy["apiVersion"] != VERSION {
                return Err(failed(PolicyError::UnknownKind(policy["apiVersion"].clone())));
            }
            // Treating a field of the wrong type as absent would widen the policy.
            let is_wrong = |field: &str, fits: fn(&Value) -> bool| {
                policy["spec"].get(field).is_some_and(|value| !value.is_null() && !fits(value))
            };
            if is_wrong("readonly", Value::is_boolean)
                || is_wrong("user", Value::is_string)
                || is_wrong("group", Value::is_string)
            {
                return Err(failed(PolicyError::FieldType));
            }
            Ok(policy["spec"].clone())
        });
        Ok(Policies(policies.collect::<Result<_, _>>()?))
    }

    pub fn authorize(&self, user: &User, action: &Action<'_>) -> Decision {
        let allows = |policy: &Value| {
            subject_matches(policy, user)
                && (may_write(policy) || is_read_only(action))
                && resource_matches(policy, action)
        };
        if self.0.iter().any(allows) { Decision::allow("") } else { Decision::no_opinion("No policy matched.") }
    }
}

fn subject_matches(policy: &Value, user: &User) -> bool {
    let name = policy.text("/user");
    let group = policy.text("/group");
    let is_user = name.is_empty() || name == "*" || name == user.name;
    let is_member = group.is_empty() || group == "*" || user.groups.iter().any(|own| own == group);
    // `*` matches all authenticated users, never anonymous ones.
    let is_known = (name != "*" && group != "*") || user.groups.iter().any(|own| own == AUTHENTICATED);
    is_user && is_member && is_known && !(name.is_empty() && group.is_empty())
}

fn may_write(policy: &Value) -> bool {
    policy["readonly"] != true
}

fn is_read_only(action: &Action<'_>) -> bool {
    ["get", "list", "watch"].contains(&action.verb)
}

fn resource_matches(policy: &Value, action: &Action<'_>) -> bool {
    if !action.is_resource() {
        let path = policy.text("/nonResourcePath");
        return path == action.path || path.strip_suffix('*').is_some_and(|start| action.path.starts_with(start));
    }
    let is = |field: &str, found: &str| ["*", found].contains(&policy.text(field));
    is("/namespace", action.namespace) && is("/resource", action.resource) && is("/apiGroup", action.group)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_matches_a_user_or_a_group() {
        let line = |spec: &str| format!("{{\"apiVersion\":\"{VERSION}\",\"kind\":\"Policy\",\"spec\":{spec}}}\n");
        let text = line(r#"{"user":"alice","namespace":"*","resource":"pods","apiGroup":"*","readonly":true}"#)
            + "# a remark\n"
            + &line(r#"{"group":"*","nonResourcePath":"/version*","readonly":true}"#);
        let policies = Policies::parse(&text).unwrap();
        let is_allowed = |name: &str, verb: &'static str, resource: &'static str, path: &'static str| {
            let user = User { name: name.to_owned(), groups: vec![AUTHENTICATED.to_owned()], ..User::default() };
            policies.authorize(&user, &Action { verb, resource, path, ..Action::default() }).allowed
        };
        assert!(is_allowed("alice", "get", "pods", "") && is_allowed("bob", "get", "", "/version/"));
        assert!(
            !is_allowed("alice", "create", "pods", "")
                && !is_allowed("bob", "get", "pods", "")
                && !is_allowed("bob", "get", "", "/api")
        );
        let version = Action { verb: "get", path: "/version", ..Action::default() };
        let anonymous = User { name: "system:anonymous".to_owned(), ..User::default() };
        assert!(!policies.authorize(&anonymous, &version).allowed);
        assert!(Policies::parse(&line(r#"{"user":"alice","readonly":"true"}"#)).is_err());
        assert!(Policies::parse("{}").err().unwrap().to_string().contains("line 1"));
    }
}
