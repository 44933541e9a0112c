//! How server-side apply sees the structural schema of a custom resource (upstream's `schemaconv`).

use std::sync::LazyLock;

use super::topology::Topology;
use crate::structural::Rules;
use crate::types::{Shape, builtin};

/// A node of a structural schema.
#[derive(Clone, Copy, Debug)]
pub struct Node<'a> {
    pub rules: &'a Rules,
    /// Whether it has `apiVersion`, `kind` and `metadata` besides its properties.
    is_resource: bool,
    /// Whether it or a node above it preserves unknown fields. Unlike pruning, apply inherits that at every depth.
    is_open: bool,
}

/// What a field of an object is.
pub enum Child<'a> {
    Node(Node<'a>),
    /// `apiVersion`, `kind` or `metadata` of a resource.
    BuiltIn(&'static Shape),
    /// A value without a schema.
    Free,
}

impl<'a> Node<'a> {
    pub fn root(rules: &'a Rules, keeps_all: bool) -> Node<'a> {
        Node { rules, is_resource: true, is_open: keeps_all || rules.keeps_unknown }
    }

    fn below(self, rules: &'a Rules) -> Node<'a> {
        Node { rules, is_resource: rules.is_embedded, is_open: self.is_open || rules.keeps_unknown }
    }

    /// The OpenAPI type, or `None` if any value is allowed. That includes int-or-string.
    pub fn kind(self) -> Option<&'static str> {
        if let [kind] = self.rules.types[..] { Some(kind) } else { None }
    }

    /// Whether an object here is owned field by field.
    pub fn is_granular(self) -> bool {
        matches!(self.kind(), None | Some("object")) && self.rules.list_type != "atomic"
    }

    pub fn is_associative(self) -> bool {
        self.kind() == Some("array") && matches!(self.rules.list_type.as_str(), "set" | "map")
    }

    /// Whether any scalar is allowed, which is so for a string with a format other than `byte`.
    pub fn takes_any_scalar(self) -> bool {
        self.kind().is_none_or(|kind| kind == "string" && !["", "byte"].contains(&self.rules.format.as_str()))
    }

    /// Whether it is an object with neither properties nor typed values.
    pub fn is_free_form(self) -> bool {
        matches!(self.kind(), None | Some("object"))
            && self.rules.properties.is_empty()
            && !self.is_resource
            && self.rules.values().is_none_or(|values| self.below(values).takes_any_scalar())
    }

    pub fn items(self) -> Option<Node<'a>> {
        self.rules.items.as_deref().map(|items| self.below(items))
    }

    pub fn declares(self, name: &str) -> bool {
        self.rules.properties.contains_key(name) || self.resource_field(name).is_some()
    }

    /// Returns `None` if the field is not allowed.
    pub fn child(self, name: &str) -> Option<Child<'a>> {
        if let Some(shape) = self.resource_field(name) {
            return Some(Child::BuiltIn(shape));
        }
        if let Some(rules) = self.rules.of(name) {
            return Some(Child::Node(self.below(rules)));
        }
        let is_open = match self.rules.additional {
            Some(_) => !self.rules.is_closed(),
            None => self.is_open || (self.rules.properties.is_empty() && !self.is_resource),
        };
        is_open.then_some(Child::Free)
    }

    fn resource_field(self, name: &str) -> Option<&'static Shape> {
        static STRING: Shape = Shape::String;
        static METADATA: LazyLock<Shape> =
            LazyLock::new(|| Shape::Struct(builtin("meta/v1.ObjectMeta").expect("all objects have metadata")));
        match name {
            "apiVersion" | "kind" if self.is_resource => Some(&STRING),
            "metadata" if self.is_resource => Some(&METADATA),
            _ => None,
        }
    }
}

impl<'a> From<Child<'a>> for Topology<'a> {
    fn from(child: Child<'a>) -> Topology<'a> {
        match child {
            Child::Node(node) => Topology::Custom(node),
            Child::BuiltIn(shape) => Topology::of_shape(shape),
            Child::Free => Topology::Deduced,
        }
    }
}
