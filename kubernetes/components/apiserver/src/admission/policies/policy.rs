//! Parsed policies and bindings.

use std::sync::Arc;

use schema::{Object, ObjectExt};
use serde_json::Value;

use super::super::matching::{Matching, texts};
use crate::loopback::informer::Parse;

pub struct Policy {
    pub name: String,
    pub reinvoke_if_needed: bool,
    /// The `apiVersion` and `kind` of `spec.paramKind`.
    pub param_kind: Option<(String, String)>,
    pub matching: Matching,
    pub program: cel_rules::Policy,
}

pub struct Binding {
    pub name: String,
    pub policy: String,
    pub params: Value,
    pub matching: Matching,
    /// The `validationActions`: `Deny`, `Warn` or `Audit`.
    pub actions: Vec<String>,
}

impl Parse for Arc<Policy> {
    fn parse(policy: &Arc<Object>) -> Self {
        let spec = &policy["spec"];
        let kind = &policy["spec"]["paramKind"];
        let param_kind = || (kind.text("/apiVersion").to_owned(), kind.text("/kind").to_owned());
        Arc::new(Policy {
            name: policy.name().to_owned(),
            reinvoke_if_needed: spec["reinvocationPolicy"] == "IfNeeded",
            param_kind: kind.is_object().then(param_kind),
            matching: Matching::of_policy(&spec["matchConstraints"]),
            program: cel_rules::Policy::new(policy),
        })
    }
}

impl Parse for Arc<Binding> {
    fn parse(binding: &Arc<Object>) -> Self {
        let spec = &binding["spec"];
        Arc::new(Binding {
            name: binding.name().to_owned(),
            policy: spec.text("/policyName").to_owned(),
            params: spec["paramRef"].clone(),
            matching: Matching::of_policy(&spec["matchResources"]),
            actions: texts(spec, "/validationActions"),
        })
    }
}
