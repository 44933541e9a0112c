//! Which Ingresses are ours.

use std::sync::Arc;

use api_types::{
    ApiObject as _,
    networking::{Ingress, IngressClass},
};

/// The built-in IngressClass.
pub const NAME: &str = "rudder";
/// The Ingresses of a class with this name have the semantics of ingress-nginx.
pub const NGINX: &str = "nginx";
pub const CONTROLLER: &str = "rudder.io/ingress";
pub const DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";

pub fn is_ours(class: &IngressClass) -> bool {
    class.spec.controller == CONTROLLER
}

pub fn is_default(class: &IngressClass) -> bool {
    class.annotation(DEFAULT) == Some("true")
}

/// The deprecated annotation takes precedence, as the API asks.
pub fn name_in(ingress: &Ingress) -> Option<&str> {
    ingress.annotation("kubernetes.io/ingress.class").or(ingress.spec.ingress_class_name.as_deref())
}

/// Whether the Ingress has one of our classes. One without a class counts only if all default classes are ours.
pub fn selects(classes: &[Arc<IngressClass>], ingress: &Ingress) -> bool {
    let mut defaults = classes.iter().filter(|class| is_default(class)).peekable();
    match name_in(ingress) {
        Some(name) => classes.iter().any(|class| class.name() == name && is_ours(class)),
        None => defaults.peek().is_some() && defaults.all(|class| is_ours(class)),
    }
}
