//! Field sets. They are kept in the serialized `fieldsV1` form, so that a write needs no conversion.
//!
//! ```text
//! {"f:spec": {"f:replicas": {}, "f:ports": {".": {}, "k:{\"port\":80}": {…}}}}
//! ```
//! A field is a member if it has no children or has the `.` marker.

use serde_json::{Map, Value};

pub type Set = Map<String, Value>;

const ITSELF: &str = ".";

fn empty() -> Value {
    Value::Object(Map::new())
}

/// Returns the children of a node, including the `.` marker.
fn below(node: &Value) -> Option<&Set> {
    node.as_object()
}

pub fn is_member(node: &Value) -> bool {
    below(node).is_none_or(|below| below.is_empty() || below.contains_key(ITSELF))
}

/// Whether a node has children other than the `.` marker.
pub fn has_children(node: &Value) -> bool {
    below(node).is_some_and(|below| below.len() > usize::from(below.contains_key(ITSELF)))
}

/// Inserts a field and its children into a set.
pub fn attach(set: &mut Set, element: impl FnOnce() -> String, is_member: bool, mut below: Set) {
    if is_member && !below.is_empty() {
        below.insert(ITSELF.to_owned(), empty());
    }
    if is_member || !below.is_empty() {
        set.insert(element(), Value::Object(below));
    }
}

/// Adds the field at a dotted path, such as `metadata.name`.
pub fn with_path(mut set: Set, path: &str) -> Set {
    let nodes = path.rsplit('.').fold(empty(), |below, name| {
        let mut node = Set::new();
        node.insert(format!("f:{name}"), below);
        Value::Object(node)
    });
    if let Value::Object(nodes) = nodes {
        union_with(&mut set, &nodes);
    }
    set
}

pub fn union_with(set: &mut Set, other: &Set) {
    for (element, theirs) in other {
        match set.get_mut(element) {
            None => {
                set.insert(element.clone(), theirs.clone());
            }
            Some(ours) if element != ITSELF => {
                let is_member = is_member(ours) || is_member(theirs);
                if let (Value::Object(ours), Some(theirs)) = (&mut *ours, below(theirs)) {
                    union_with(ours, theirs);
                }
                if is_member && let Value::Object(ours) = ours {
                    mark(ours);
                }
            }
            Some(_) => {}
        }
    }
}

/// Marks the node that has these children as a member.
fn mark(below: &mut Set) {
    if below.is_empty() || below.contains_key(ITSELF) {
        // The node is already a member. A lone marker is written as an empty node.
        if below.len() == 1 {
            below.clear();
        }
        return;
    }
    below.insert(ITSELF.to_owned(), empty());
}

/// Removes the members of another set but keeps their descendants.
pub fn subtract(set: &mut Set, other: &Set) {
    reduce(set, other, false);
}

/// Removes the members of another set together with their descendants.
pub fn exclude(set: &mut Set, other: &Set) {
    reduce(set, other, true);
}

fn reduce(set: &mut Set, other: &Set, is_deep: bool) {
    for (element, theirs) in other.iter().filter(|(element, _)| *element != ITSELF) {
        let Some(ours) = set.get_mut(element) else { continue };
        let loses_itself = is_member(theirs);
        let stays_member = is_member(ours) && !loses_itself;
        let is_left = match (&mut *ours, below(theirs)) {
            (Value::Object(_), _) if is_deep && loses_itself => false,
            (Value::Object(ours), Some(theirs)) => {
                ours.remove(ITSELF);
                reduce(ours, theirs, is_deep);
                let has_children = !ours.is_empty();
                if stays_member {
                    mark(ours);
                }
                has_children || stays_member
            }
            _ => stays_member,
        };
        if !is_left {
            set.remove(element);
        }
    }
}

pub fn intersection(a: &Set, b: &Set) -> Set {
    let mut common = Set::new();
    for (element, ours) in a.iter().filter(|(element, _)| *element != ITSELF) {
        let Some(theirs) = b.get(element) else { continue };
        let inner = match (below(ours), below(theirs)) {
            (Some(ours), Some(theirs)) => intersection(ours, theirs),
            _ => Set::new(),
        };
        attach(&mut common, || element.clone(), is_member(ours) && is_member(theirs), inner);
    }
    common
}

/// Marks a node of a set as a member.
pub fn mark_member(node: &mut Value) {
    if let Value::Object(below) = node {
        mark(below);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn set(value: Value) -> Set {
        let Value::Object(set) = value else { panic!("{value}") };
        set
    }

    #[test]
    fn union_intersection_and_difference() {
        let a = set(json!({"f:a": {".": {}, "f:b": {}}, "f:c": {"f:d": {}}}));
        let b = set(json!({"f:a": {}, "f:c": {"f:d": {}, "f:e": {}}}));
        let mut united = a.clone();
        union_with(&mut united, &b);
        assert_eq!(Value::Object(united), json!({"f:a": {".": {}, "f:b": {}}, "f:c": {"f:d": {}, "f:e": {}}}));
        assert_eq!(Value::Object(intersection(&a, &b)), json!({"f:a": {}, "f:c": {"f:d": {}}}));
        let mut left = a.clone();
        subtract(&mut left, &b);
        assert_eq!(Value::Object(left), json!({"f:a": {"f:b": {}}}));
        let mut left = a;
        exclude(&mut left, &b);
        assert_eq!(Value::Object(left), json!({}));
    }

    #[test]
    fn a_member_survives_removal_of_its_children() {
        let mut a = set(json!({"f:a": {".": {}, "f:b": {}}}));
        subtract(&mut a, &set(json!({"f:a": {"f:b": {}}})));
        assert_eq!(Value::Object(a), json!({"f:a": {}}));
        let mut a = set(json!({"f:a": {}}));
        union_with(&mut a, &set(json!({"f:a": {"f:b": {}}})));
        assert_eq!(Value::Object(a), json!({"f:a": {".": {}, "f:b": {}}}));
    }

    #[test]
    fn paths_become_sets() {
        let set = with_path(with_path(Set::new(), "metadata"), "metadata.name");
        assert_eq!(Value::Object(set), json!({"f:metadata": {".": {}, "f:name": {}}}));
    }
}
