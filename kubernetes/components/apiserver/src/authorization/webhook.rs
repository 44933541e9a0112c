//! The Webhook authorizer: sends SubjectAccessReviews to an external server.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use cel_rules::{Budget, Program, Type, Val};
use schema::{LabelSelector, ObjectExt, selector::Operator};
use serde_json::{Value, json};

use super::{Action, Decision, error::ConfigError};
use crate::{
    api::User,
    authentication::user_info,
    config::AuthorizationWebhook,
    loopback::View,
    metrics::authorization as metrics,
    outbound::{WebhookError, review_client::ReviewClient},
};

/// Why a match condition has no result.
#[derive(Debug, thiserror::Error)]
enum ConditionError {
    #[error("eval result type should be bool but got {0}")]
    NotBool(String),
    #[error("{0}")]
    Evaluation(String),
}

/// Decisions for attributes of this many bytes or more are not cached, because the client controls their size.
const MAX_CACHED_ATTRIBUTE_BYTES: usize = 10_000;

pub struct Webhook {
    pub name: String,
    reviewer: ReviewClient<String, Decision>,
    timeout: Duration,
    allowed_for: Duration,
    refused_for: Duration,
    is_required: bool,
    conditions: Vec<Program>,
}

/// The CEL type of `request` in match conditions.
fn request() -> Type {
    let resource = [
        ("namespace", "string"),
        ("verb", "string"),
        ("group", "string"),
        ("version", "string"),
        ("resource", "string"),
        ("subresource", "string"),
        ("name", "string"),
        ("fieldSelector", "dyn"),
        ("labelSelector", "dyn"),
    ];
    let fields = [
        ("user", Type::named("string")),
        ("groups", Type::read("list<string>")),
        ("extra", Type::read("map<string,list<string>>")),
        ("uid", Type::named("string")),
        ("resourceAttributes", Type::plain("kubernetes.ResourceAttributes", &resource)),
        (
            "nonResourceAttributes",
            Type::plain("kubernetes.NonResourceAttributes", &[("path", "string"), ("verb", "string")]),
        ),
    ];
    Type::object("kubernetes.SubjectAccessReviewSpec", fields.map(|(name, kind)| (name.to_owned(), kind)))
}

pub fn read_condition(text: &str) -> Result<Program, ConfigError> {
    let program = Program::compile_typed(text, &[("request", request())]).map_err(ConfigError::Compilation)?;
    program.require_type(&["bool"]).map_err(ConfigError::ConditionType)
}

fn requirement(key: &str, operator: &str, values: &[String]) -> Value {
    let mut requirement = json!({"key": key, "operator": operator});
    if !values.is_empty() {
        requirement["values"] = values.into();
    }
    requirement
}

/// Converts a field selector such as `spec.nodeName=n1,metadata.name!=a` to requirements.
fn fields(action: &Action<'_>) -> Vec<Value> {
    let operator = |is_equal: bool| if is_equal { "In" } else { "NotIn" };
    action
        .field_terms()
        .map(|(key, is_equal, value)| requirement(key, operator(is_equal), &[value.to_owned()]))
        .collect()
}

fn labels(text: &str) -> Vec<Value> {
    let selector = LabelSelector::parse(text).unwrap_or_default();
    let requirements = selector.requirements().iter().filter_map(|term| {
        let operator = match term.operator() {
            Operator::In | Operator::Equals => "In",
            Operator::NotIn | Operator::NotEquals => "NotIn",
            Operator::Exists => "Exists",
            Operator::DoesNotExist => "DoesNotExist",
            // A review cannot express these operators. Dropping the requirement only broadens the check.
            Operator::GreaterThan | Operator::LessThan => return None,
        };
        Some(requirement(term.key(), operator, term.values()))
    });
    requirements.collect()
}

/// The SubjectAccessReview spec, including empty attributes, which match conditions may read.
fn review_spec(user: &User, action: &Action<'_>) -> Value {
    let mut spec = user_info(user);
    if let Some(name) = spec.as_object_mut().and_then(|spec| spec.remove("username")) {
        spec["user"] = name;
    }
    if !action.is_resource() {
        spec["nonResourceAttributes"] = json!({"verb": action.verb, "path": action.path});
        return spec;
    }
    let mut attributes = json!({
        "verb": action.verb, "group": action.group, "version": action.version, "resource": action.resource,
        "subresource": action.subresource, "namespace": action.namespace, "name": action.name,
    });
    for (selector, terms) in [("fieldSelector", fields(action)), ("labelSelector", labels(action.labels))] {
        if !terms.is_empty() {
            attributes[selector] = json!({ "requirements": terms });
        }
    }
    spec["resourceAttributes"] = attributes;
    spec
}

impl Webhook {
    pub fn new(name: &str, config: &AuthorizationWebhook, view: &Arc<dyn View>) -> Result<Self, ConfigError> {
        let api = ("authorizer", "authorization.k8s.io", config.version.as_str());
        Ok(Self {
            name: name.to_owned(),
            reviewer: ReviewClient::new(&config.peer, view, api, "SubjectAccessReview")?,
            timeout: config.timeout,
            allowed_for: config.allowed_for,
            refused_for: config.refused_for,
            is_required: config.is_required,
            conditions: config.conditions.iter().map(|text| read_condition(text)).collect::<Result<_, _>>()?,
        })
    }

    /// Evaluates the match conditions.
    fn matches(&self, spec: &Value) -> Result<bool, ConditionError> {
        if self.conditions.is_empty() {
            return Ok(true);
        }
        let mut request = spec.clone();
        for (field, empty) in [("uid", json!("")), ("groups", json!([])), ("extra", json!({}))] {
            if request[field].is_null() {
                request[field] = empty;
            }
        }
        let mut error = None;
        for condition in &self.conditions {
            match condition.eval(&[("request", Val::of(&request, None))], &Budget::default()) {
                Ok(Val::Bool(true)) => {}
                Ok(Val::Bool(false)) => return Ok(false),
                Ok(other) => error = Some(ConditionError::NotBool(other.type_name().to_string())),
                Err(failure) => error = Some(ConditionError::Evaluation(failure.to_string())),
            }
        }
        error.map_or(Ok(true), Err)
    }

    pub async fn authorize(&self, user: &User, action: &Action<'_>) -> Decision {
        let if_failed = || if self.is_required { Decision::deny("") } else { Decision::no_opinion("") };
        let mut spec = review_spec(user, action);
        match self.matches(&spec) {
            Ok(true) => {}
            Ok(false) => {
                metrics::webhook_excluded(&self.name);
                return Decision::no_opinion("");
            }
            Err(error) => {
                metrics::condition_failed(&self.name);
                tracing::warn!(%error, "failed to evaluate a match condition of an authorization webhook");
                return if_failed();
            }
        }
        for attributes in ["resourceAttributes", "nonResourceAttributes"] {
            if let Some(fields) = spec.get_mut(attributes).and_then(Value::as_object_mut) {
                fields.retain(|_, value| *value != "");
            }
        }
        let key = spec.to_string();
        if let Some(decision) = self.reviewer.known(&key) {
            return decision;
        }
        if self.reviewer.is_beta()
            && let Some(groups) = spec.as_object_mut().and_then(|spec| spec.remove("groups"))
        {
            // v1beta1 calls this field `group`.
            spec["group"] = groups;
        }
        let began = Instant::now();
        let response = self.reviewer.ask(spec, json!({"allowed": false}), self.timeout).await;
        let result = match &response {
            Ok(_) => "success",
            Err(WebhookError::Timeout { .. }) => "timeout",
            Err(_) => "error",
        };
        metrics::webhook_called(&self.name, result, began.elapsed());
        let response = match response {
            Ok(response) => response,
            Err(error) => {
                if !self.is_required {
                    metrics::webhook_failed_open(&self.name, result);
                }
                tracing::warn!(%error, "failed to call authorization webhook");
                return if_failed();
            }
        };
        let status = &response["status"];
        let reason = response.text("/status/reason");
        let decision = match (status["denied"] == true, status["allowed"] == true) {
            (true, _) => Decision::deny(reason),
            (false, true) => Decision::allow(reason),
            (false, false) => Decision::no_opinion(reason),
        };
        self.remember(key, &decision, action);
        decision
    }

    fn remember(&self, cache_key: String, decision: &Decision, action: &Action<'_>) {
        let Action { verb, group, version, resource, subresource, namespace, name, path, .. } = action;
        let length: usize =
            [verb, group, version, resource, subresource, namespace, name, path].map(|it| it.len()).iter().sum();
        let lifetime = if decision.allowed { self.allowed_for } else { self.refused_for };
        if length < MAX_CACHED_ATTRIBUTE_BYTES {
            self.reviewer.remember(cache_key, decision.clone(), lifetime);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        authorization::Authorizer,
        config::AuthorizationMode,
        outbound::webhook_client::WebhookClient,
        testing::{FakeView, MockServer},
        transport::Peer,
    };

    #[tokio::test]
    async fn calls_and_decisions_are_counted_by_the_name_of_the_webhook() {
        let server = MockServer::start(|path, _| match path {
            "/counted-broken" => json!({"code": 400}),
            _ => json!({"status": {"denied": true}}),
        });
        let server = server.await;
        let webhook = |name: &str, condition: &str| {
            let webhook = AuthorizationWebhook {
                peer: Peer { url: format!("{}/{name}", server.url()), ..Peer::default() },
                version: "v1".to_owned(),
                conditions: vec![condition.to_owned()],
                timeout: Duration::from_secs(60),
                allowed_for: Duration::ZERO,
                refused_for: Duration::ZERO,
                is_required: false,
            };
            (name.to_owned(), AuthorizationMode::Webhook(webhook))
        };
        let authorizer = Authorizer::new(FakeView::new());
        let webhooks = [
            webhook("counted-skipped", "false"),
            webhook("counted-invalid", "request.resourceAttributes.name == ''"),
            webhook("counted-broken", "true"),
            webhook("counted-denying", "true"),
        ];
        authorizer.replace(&webhooks).unwrap();
        let action = Action { verb: "get", path: "/healthz", ..Action::default() };
        assert!(authorizer.authorize(&User::default(), &action).await.denied);
        let page = crate::metrics::Metrics::default().text();
        for series in [
            r#"match_condition_exclusions_total{name="counted-skipped",type="Webhook"}"#,
            r#"match_condition_evaluation_errors_total{name="counted-invalid",type="Webhook"}"#,
            r#"webhook_evaluations_fail_open_total{name="counted-broken",result="error"}"#,
            r#"webhook_evaluations_total{name="counted-denying",result="success"}"#,
            r#"webhook_duration_seconds_count{name="counted-denying",result="success"}"#,
            r#"decisions_total{decision="denied",name="counted-denying",type="Webhook"}"#,
        ] {
            assert!(page.contains(&format!("apiserver_authorization_{series} 1\n")), "{series}");
        }
    }

    #[tokio::test]
    async fn a_kubeconfig_may_name_a_proxy_and_a_user() {
        let proxy = MockServer::start(|_, _| json!({})).await;
        let cluster = json!({"server": "https://hook.invalid", "proxy-url": proxy.url(), "tls-server-name": "a"});
        let kubeconfig = json!({
            "clusters": [{"cluster": cluster}], "users": [{"user": {"username": "me", "password": "p"}}],
        });
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, kubeconfig.to_string()).unwrap();
        let peer = crate::authorization::peer_from_kubeconfig(file.path()).unwrap();
        assert_eq!(peer.server_name.as_deref(), Some("a"));
        // The mock has no TLS, so it takes the request itself.
        let peer = Peer { url: "http://hook.invalid".into(), ..peer };
        let view: Arc<dyn crate::loopback::View> = FakeView::new();
        WebhookClient::new(&peer, &view).unwrap().post(&json!({}), Duration::from_secs(60)).await.unwrap();
        let head = proxy.heads.lock().remove(0);
        assert_eq!(head.uri, "http://hook.invalid/");
        assert_eq!(head.headers["authorization"], "Basic bWU6cA==");
    }
}
