//! SubjectAccessReview and the related review resources. They are evaluated and never stored.

use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::{Action, Authorizer, Decision, Mode};
use crate::{
    api::{Cause, Status, User},
    authentication::aggregate,
};

const GROUP: &str = "authorization.k8s.io";

impl Authorizer {
    /// Evaluates an object of `subjectaccessreviews`, `localsubjectaccessreviews`, `selfsubjectaccessreviews` or
    /// `selfsubjectrulesreviews`. `namespace` is the request's namespace.
    pub async fn review(
        &self,
        user: &User,
        resource: &str,
        namespace: &str,
        mut review: Object,
    ) -> Result<Object, Status> {
        let other = match resource {
            "selfsubjectrulesreviews" => {
                let status = self.rules_status(user, review.text("/spec/namespace")).await?;
                return Ok(json!({
                    "apiVersion": review["apiVersion"], "kind": review["kind"],
                    "metadata": {"creationTimestamp": null}, "spec": {}, "status": status,
                }));
            }
            "selfsubjectaccessreviews" => None,
            "subjectaccessreviews" | "localsubjectaccessreviews" => Some(subject(&review["spec"])),
            _ => return Err(Status::not_found(GROUP, resource, review.name())),
        };
        let causes = validate_review(&review, resource);
        if !causes.is_empty() {
            return Err(Status::invalid(GROUP, "", "", &causes));
        }
        if resource == "localsubjectaccessreviews" && review.namespace() != namespace {
            let why = format!("spec.resourceAttributes.namespace must match namespace: {namespace}");
            return Err(Status::bad_request(why));
        }
        let decision = self.decide(other.as_ref().unwrap_or(user), &review["spec"]).await;
        let mut status = json!({"allowed": decision.allowed});
        if decision.denied {
            status["denied"] = true.into();
        }
        if !decision.reason.is_empty() {
            status["reason"] = decision.reason.into();
        }
        review["status"] = status;
        Ok(review)
    }

    async fn decide(&self, user: &User, spec: &Value) -> Decision {
        if let Some(attributes) = spec.get("nonResourceAttributes").filter(|attributes| attributes.is_object()) {
            let action = Action { verb: attributes.text("/verb"), path: attributes.text("/path"), ..Action::default() };
            return self.authorize(user, &action).await;
        }
        let attributes = &spec["resourceAttributes"];
        let text = |name: &str| attributes[name].as_str().unwrap_or("");
        let fields = selector(&attributes["fieldSelector"]);
        let labels = selector(&attributes["labelSelector"]);
        let action = Action {
            verb: text("verb"),
            group: text("group"),
            version: if text("version").is_empty() { "*" } else { text("version") },
            resource: text("resource"),
            subresource: text("subresource"),
            namespace: text("namespace"),
            name: text("name"),
            path: "",
            fields: &fields,
            labels: &labels,
        };
        self.authorize(user, &action).await
    }

    async fn rules_status(&self, user: &User, namespace: &str) -> Result<Value, Status> {
        if namespace.is_empty() {
            return Err(Status::bad_request("no namespace on request"));
        }
        let is_node = user.groups.iter().any(|group| group == "system:nodes") && user.name.starts_with("system:node:");
        let mut resources: Vec<Value> = Vec::new();
        let mut paths: Vec<Value> = Vec::new();
        let mut rules = Vec::new();
        let mut errors = Vec::new();
        let mut is_incomplete = false;
        let modes = self.modes.read().clone();
        for (mode, _) in modes.iter() {
            // Some authorizers cannot list their rules.
            let unsupported = match mode {
                Mode::Node if is_node => "node",
                Mode::Webhook(_) => "webhook",
                Mode::Abac(_) => "abac",
                Mode::AlwaysAllow => {
                    resources.push(json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}));
                    paths.push(json!({"verbs": ["*"], "nonResourceURLs": ["*"]}));
                    continue;
                }
                Mode::Rbac => {
                    let (own, resolution_errors) = self.rbac.rules_for(user, namespace).await;
                    rules.extend(own);
                    errors.extend(resolution_errors);
                    continue;
                }
                Mode::Node | Mode::AlwaysDeny => continue,
            };
            is_incomplete = true;
            errors.push(format!("{unsupported} authorizer does not support user rule resolution"));
        }
        for rule in rules {
            let rule = rule.to_object();
            if rule.get("resources").is_some() {
                let mut rule = rule.clone();
                rule.as_object_mut().map(|rule| rule.remove("nonResourceURLs"));
                resources.push(rule);
            }
            if let Some(urls) = rule.get("nonResourceURLs") {
                paths.push(json!({"verbs": rule["verbs"], "nonResourceURLs": urls}));
            }
        }
        let mut status = json!({"resourceRules": resources, "nonResourceRules": paths, "incomplete": is_incomplete});
        if !errors.is_empty() {
            status["evaluationError"] = aggregate(&errors).into();
        }
        Ok(status)
    }
}

/// The user that a review's spec describes.
fn subject(spec: &Value) -> User {
    let texts = |value: &Value| -> Vec<String> {
        value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let extra = spec["extra"].as_object().into_iter().flatten();
    User {
        name: spec.text("/user").to_owned(),
        uid: spec.text("/uid").to_owned(),
        groups: texts(&spec["groups"]),
        extra: extra.map(|(key, values)| (key.clone(), texts(values))).collect(),
    }
}

/// Serializes a selector. A requirement that cannot be expressed is dropped, which only broadens the check.
fn selector(selector: &Value) -> String {
    let raw = selector.text("/rawSelector");
    if !raw.is_empty() {
        return raw.to_owned();
    }
    let requirements = selector.items("/requirements").iter().filter_map(|requirement| {
        let key = requirement.text("/key");
        let values = requirement.items("/values");
        // Serialized, such a key or value would parse as additional requirements.
        let has_syntax = |text: &str| text.contains([',', '=', '!', '(', ')', '\\', ' ']);
        if has_syntax(key) || values.iter().filter_map(Value::as_str).any(has_syntax) {
            return None;
        }
        match (requirement.text("/operator"), values) {
            ("In", [value]) => Some(format!("{key}={}", value.as_str()?)),
            ("NotIn", [value]) => Some(format!("{key}!={}", value.as_str()?)),
            ("Exists", []) => Some(key.to_owned()),
            ("DoesNotExist", []) => Some(format!("!{key}")),
            (operator @ ("In" | "NotIn"), values) => {
                let values: Vec<&str> = values.iter().filter_map(Value::as_str).collect();
                Some(format!("{key} {} ({})", operator.to_lowercase(), values.join(",")))
            }
            _ => None,
        }
    });
    requirements.collect::<Vec<String>>().join(",")
}

/// Validates an access review.
fn validate_review(review: &Object, resource: &str) -> Vec<Cause> {
    let mut causes: Vec<Cause> = Vec::new();
    let mut invalid = |field: &str, value: &Value, detail: &str| {
        causes.push(Cause {
            reason: "FieldValueInvalid".to_owned(),
            field: field.to_owned(),
            message: format!("Invalid value: {value}: {detail}"),
        });
    };
    let spec = &review["spec"];
    let of_resource = &spec["resourceAttributes"];
    let of_path = &spec["nonResourceAttributes"];
    if of_resource.is_object() && of_path.is_object() {
        invalid("spec.nonResourceAttributes", of_path, "cannot be specified in combination with resourceAttributes");
    }
    if !of_resource.is_object() && !of_path.is_object() {
        let detail = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
        invalid("spec.resourceAttributes", &Value::Null, detail);
    }
    if resource != "selfsubjectaccessreviews" && spec.text("/user").is_empty() && spec.items("/groups").is_empty() {
        invalid("spec.user", &"".into(), "at least one of user or group must be specified");
    }
    for field in ["fieldSelector", "labelSelector"] {
        let selector = &of_resource[field];
        if !selector.text("/rawSelector").is_empty() && !selector.items("/requirements").is_empty() {
            let field = format!("spec.resourceAttributes.{field}.rawSelector");
            invalid(&field, &selector["rawSelector"], "may not specified at the same time as requirements");
        }
    }
    let mut metadata = review["metadata"].as_object().cloned().unwrap_or_default();
    metadata.retain(|field, value| field != "managedFields" && !value.is_null());
    let is_local = resource == "localsubjectaccessreviews";
    if is_local {
        metadata.remove("namespace");
    }
    if !metadata.is_empty() {
        let detail = if is_local { "must be empty except for namespace" } else { "must be empty" };
        invalid("metadata", &review["metadata"], detail);
    }
    if is_local {
        let namespace = of_resource.text("/namespace");
        if of_resource.is_object() && namespace != review.namespace() {
            invalid("spec.resourceAttributes.namespace", &namespace.into(), "must match metadata.namespace");
        }
        if of_path.is_object() {
            invalid("spec.nonResourceAttributes", of_path, "disallowed on this kind of request");
        }
    }
    causes
}
