//! Matches requests against the rules, `objectSelector` and `namespaceSelector` of a webhook or policy.

use std::borrow::Cow;

use schema::{LabelSelector, Object, ObjectExt, SelectorError};
use serde_json::Value;

use super::cluster::Cluster;
use crate::{
    api::{Attributes, Operation, Status},
    catalog::api_version,
    loopback::Served,
};

/// The match criteria. A request must satisfy all of them.
pub struct Matching {
    /// `None` matches every request.
    rules: Option<Vec<Rule>>,
    excluded: Vec<Rule>,
    /// `matchPolicy: Exact`: rules for an equivalent version of the resource do not match.
    is_exact: bool,
    namespaces: Result<LabelSelector, SelectorError>,
    objects: Result<LabelSelector, SelectorError>,
}

/// The API version in which a webhook or policy receives a request.
#[derive(Debug, Clone, PartialEq)]
pub enum MatchedVersion {
    /// The version that the client used.
    Requested,
    /// An equivalent version that the rules name (`matchPolicy: Equivalent`).
    Equivalent(Served),
}

struct Rule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    resources: Vec<String>,
    names: Vec<String>,
    scope: String,
}

pub fn texts(value: &Value, place: &str) -> Vec<String> {
    value.items(place).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn has(items: &[String], wanted: &str) -> bool {
    items.iter().any(|item| item == "*" || item == wanted)
}

fn rules(list: &[Value]) -> Vec<Rule> {
    let rules = list.iter().map(|rule| Rule {
        operations: texts(rule, "/operations"),
        groups: texts(rule, "/apiGroups"),
        versions: texts(rule, "/apiVersions"),
        resources: texts(rule, "/resources"),
        names: texts(rule, "/resourceNames"),
        scope: rule.text("/scope").to_owned(),
    });
    rules.collect()
}

impl Matching {
    fn new(value: &Value, rules: Option<Vec<Rule>>, excluded: Vec<Rule>) -> Self {
        let selector = |field: &str| match value.get(field).filter(|selector| selector.is_object()) {
            Some(selector) => LabelSelector::from_object(selector),
            None => Ok(LabelSelector::everything()),
        };
        Self {
            rules,
            excluded,
            is_exact: value["matchPolicy"] == "Exact",
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
        }
    }

    /// Parses an entry of `webhooks`. Without rules it matches nothing.
    pub(crate) fn of_webhook(webhook: &Value) -> Self {
        Self::new(webhook, Some(rules(webhook.items("/rules"))), Vec::new())
    }

    /// Parses `matchConstraints` or `matchResources`. Without rules it matches everything.
    pub fn of_policy(value: &Value) -> Self {
        let wanted = value.items("/resourceRules");
        let wanted = (!wanted.is_empty()).then(|| rules(wanted));
        Self::new(value, wanted, rules(value.items("/excludeResourceRules")))
    }

    /// The version in which the request matches, or `None` if it does not match.
    pub(crate) async fn matched_version(
        &self,
        cluster: &Cluster,
        attributes: &Attributes,
    ) -> Result<Option<MatchedVersion>, Status> {
        let matched = self
            .rules
            .as_ref()
            .map_or(Some(MatchedVersion::Requested), |rules| self.match_rules(rules, cluster, attributes));
        if matched.is_none() || self.match_rules(&self.excluded, cluster, attributes).is_some() {
            return Ok(None);
        }
        let internal_error = |error: &SelectorError| Status::internal(&error.to_string());
        let objects = self.objects.as_ref().map_err(internal_error)?;
        // The options of a CONNECT cannot have labels, so not even `DoesNotExist` selects them.
        let is_selected = |object: &Object| {
            attributes.operation != Operation::Connect && !object.is_null() && objects.matches(object)
        };
        if !objects.is_everything() && !is_selected(&attributes.object) && !is_selected(attributes.old()) {
            return Ok(None);
        }
        let namespaces = self.namespaces.as_ref().map_err(internal_error)?;
        let is_namespace = attributes.group.is_empty() && attributes.resource == "namespaces";
        if namespaces.is_everything() || attributes.namespace.is_empty() && !is_namespace {
            return Ok(matched);
        }
        if attributes.is("", "namespaces") && (attributes.is_create() || attributes.is_update()) {
            return Ok(matched.filter(|_| namespaces.matches(&attributes.object)));
        }
        let name = if attributes.namespace.is_empty() { &attributes.name } else { &attributes.namespace };
        let namespace = cluster.namespace(name).await?;
        let namespace = namespace.ok_or_else(|| Status::not_found("", "namespaces", name))?;
        Ok(matched.filter(|_| namespaces.matches(&namespace)))
    }

    /// The version in which one of `rules` matches the request.
    fn match_rules(&self, rules: &[Rule], cluster: &Cluster, attributes: &Attributes) -> Option<MatchedVersion> {
        let candidates: Vec<&Rule> = rules.iter().filter(|rule| rule.matches_request(attributes)).collect();
        let Attributes { group, version, resource, .. } = attributes;
        if candidates.iter().any(|rule| rule.matches_resource(group, version, resource, &attributes.subresource)) {
            return Some(MatchedVersion::Requested);
        }
        if self.is_exact || candidates.is_empty() {
            return None;
        }
        let others = cluster.view.equivalents(group, version, resource).into_iter();
        let names = |other: &Served| {
            let Served { group, version, resource, .. } = other;
            candidates.iter().any(|rule| rule.matches_resource(group, version, resource, &attributes.subresource))
        };
        others.filter(names).map(MatchedVersion::Equivalent).next()
    }
}

impl Rule {
    /// Whether scope, operation and name match. The resource is checked separately.
    fn matches_request(&self, attributes: &Attributes) -> bool {
        let is_cluster_scoped =
            attributes.namespace.is_empty() || attributes.group.is_empty() && attributes.resource == "namespaces";
        let is_in_scope = match self.scope.as_str() {
            "Namespaced" => !is_cluster_scoped,
            "Cluster" => is_cluster_scoped,
            _ => true,
        };
        is_in_scope
            && has(&self.operations, attributes.operation.as_str())
            && (self.names.is_empty() || self.names.contains(&attributes.name))
    }

    fn matches_resource(&self, group: &str, version: &str, resource: &str, subresource: &str) -> bool {
        has(&self.groups, group)
            && has(&self.versions, version)
            && self.resources.iter().any(|wanted| {
                let (of, part) = wanted.split_once('/').unwrap_or((wanted, ""));
                (of == "*" || of == resource) && (part == "*" || part == subresource)
            })
    }
}

impl MatchedVersion {
    /// Converts the request to this version.
    pub async fn of<'a>(&self, cluster: &Cluster, attributes: &'a Attributes) -> Result<Cow<'a, Attributes>, Status> {
        let MatchedVersion::Equivalent(other) = self else { return Ok(Cow::Borrowed(attributes)) };
        let mut versioned = attributes.clone();
        versioned.object = self.converted(cluster, attributes, versioned.object).await?;
        if let Some(old) = &attributes.old_object {
            versioned.old_object = Some(self.converted(cluster, attributes, Object::clone(old)).await?.into());
        }
        versioned.group.clone_from(&other.group);
        versioned.version.clone_from(&other.version);
        versioned.resource.clone_from(&other.resource);
        Ok(Cow::Owned(versioned))
    }

    /// Converts one object of the request. A kind from another group, such as `Scale`, needs no conversion.
    async fn converted(&self, cluster: &Cluster, of: &Attributes, object: Object) -> Result<Object, Status> {
        match self {
            MatchedVersion::Equivalent(other) if object["apiVersion"] == api_version(&of.group, &of.version) => {
                cluster.view.convert(object, &api_version(&other.group, &other.version)).await
            }
            _ => Ok(object),
        }
    }

    /// Converts an object back to the version that the client used.
    pub async fn convert_back(&self, cluster: &Cluster, of: &Attributes, object: Object) -> Result<Object, Status> {
        match self {
            MatchedVersion::Equivalent(other) if object["apiVersion"] == api_version(&other.group, &other.version) => {
                cluster.view.convert(object, &api_version(&of.group, &of.version)).await
            }
            _ => Ok(object),
        }
    }
}
