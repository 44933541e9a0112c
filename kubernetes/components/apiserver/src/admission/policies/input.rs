//! The variables that CEL expressions can use during admission.

use std::rc::Rc;

use cel_rules::Input;
use schema::Object;
use serde_json::Value;

use super::{
    super::webhooks::admission_review,
    cel_authorizer::{AuthorizerValue, DecisionCache},
};
use crate::api::Attributes;

/// The `request` variable: an AdmissionRequest without its objects. `sent` is the request before version conversion.
pub fn request(attributes: &Attributes, sent: &Attributes) -> Value {
    let mut request = admission_review(attributes, sent, "", "v1")["request"].take();
    if let Some(fields) = request.as_object_mut() {
        fields.retain(|field, _| field != "object" && field != "oldObject" && field != "uid");
        fields.entry("name").or_insert_with(|| "".into());
    }
    request
}

/// The values of the CEL variables for one request.
pub struct Activation<'a> {
    pub attributes: &'a Attributes,
    pub request: &'a Value,
    pub params: &'a Object,
    pub namespace: &'a Object,
    pub decisions: &'a DecisionCache,
}

impl<'a> Activation<'a> {
    pub fn input(&self) -> Input<'a> {
        Input {
            object: &self.attributes.object,
            old_object: self.attributes.old(),
            request: self.request,
            params: self.params,
            namespace: self.namespace,
            authorizer: Some(Rc::new(AuthorizerValue::new(self.decisions, self.attributes))),
        }
    }
}

/// The `namespaceObject` variable: the namespace without `managedFields`, `ownerReferences` and `selfLink`.
pub fn namespace_object(namespace: &Object) -> Object {
    let mut namespace = namespace.clone();
    if let Some(metadata) = namespace.get_mut("metadata").and_then(Value::as_object_mut) {
        for field in ["managedFields", "ownerReferences", "selfLink"] {
            metadata.remove(field);
        }
    }
    namespace
}
