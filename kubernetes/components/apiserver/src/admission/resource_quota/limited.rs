//! `limitedResources`: resources and scopes, such as a high priority class, that need a covering quota to be used.

use std::sync::Arc;

use schema::{Object, ObjectExt, Quantity};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Charge;
use crate::{
    admission::error::ConfigError,
    api::{Attributes, Status},
    config_file,
};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Limited {
    limited_resources: Vec<Rule>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Rule {
    api_group: String,
    resource: String,
    match_contains: Vec<String>,
    match_scopes: Vec<Value>,
}

impl Limited {
    pub fn read(text: &[u8]) -> Result<Limited, ConfigError> {
        Ok(config_file::parse(text, "ResourceQuotaConfiguration", &["apiserver.config.k8s.io/v1"])?)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.limited_resources.is_empty()
    }

    pub(super) fn check(&self, attributes: &Attributes, charge: &Charge, quotas: &[Arc<Object>]) -> Result<(), Status> {
        let used = charge.new.amounts.iter().filter(|(_, amount)| **amount > Quantity::ZERO);
        if charge.old.as_ref().is_some_and(|old| used.clone().all(|(name, new)| old.amounts.get(name) >= Some(new))) {
            return Ok(());
        }
        let matches_resource =
            |rule: &&Rule| rule.api_group == attributes.group && rule.resource == attributes.resource;
        let rules = self.limited_resources.iter().filter(matches_resource);
        let own = || quotas.iter().filter(|quota| charge.new.is_of(quota));
        let is_limited =
            |name: &&str| rules.clone().flat_map(|rule| &rule.match_contains).any(|part| name.contains(part));
        let limited = used.map(|(name, _)| name.as_str()).filter(is_limited);
        let uncovered: Vec<&str> =
            limited.filter(|name| own().all(|quota| quota["status"]["hard"][name].is_null())).collect();
        if !uncovered.is_empty() {
            return Err(attributes.forbidden(&format!("insufficient quota to consume: {}", uncovered.join(","))));
        }
        let is_in =
            |scope: &&Value| charge.new.is_of(&json!({"spec": {"scopeSelector": {"matchExpressions": [scope]}}}));
        let is_covered = |name: &Value| {
            quotas.iter().any(|quota| {
                let mut selectors = quota.items("/spec/scopeSelector/matchExpressions").iter().filter(is_in);
                quota.items("/spec/scopes").contains(name) || selectors.any(|scope| scope["scopeName"] == *name)
            })
        };
        let scopes = rules.flat_map(|rule| &rule.match_scopes).filter(is_in);
        let uncovered: Vec<String> =
            scopes.filter(|scope| !is_covered(&scope["scopeName"])).map(format_scope).collect();
        if uncovered.is_empty() {
            return Ok(());
        }
        Err(Status::new(500, "", format!("insufficient quota to match these scopes: [{}]", uncovered.join(" "))))
    }
}

fn format_scope(scope: &Value) -> String {
    let values: Vec<&str> = scope.items("/values").iter().filter_map(Value::as_str).collect();
    format!("{{{} {} [{}]}}", scope.text("/scopeName"), scope.text("/operator"), values.join(" "))
}
