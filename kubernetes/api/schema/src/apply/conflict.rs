//! Apply conflicts: fields that an apply would change but another manager owns.

use super::managers::ManagerId;
use super::set::{self, Set};
use super::topology::display_element;
use crate::Cause;
use crate::go_format::quote;

/// A field that another manager owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The manager as it appears in messages: `"kubectl" using apps/v1`.
    owner: String,
    /// The path elements, in `fieldsV1` notation.
    path: Vec<String>,
}

impl Conflict {
    /// Returns the field path, such as `.spec.replicas`.
    pub fn field(&self) -> String {
        self.path.iter().map(|element| display_element(element)).collect()
    }

    pub fn cause(&self) -> Cause {
        Cause { reason: "FieldManagerConflict", field: self.field(), message: format!("conflict with {}", self.owner) }
    }

    pub(super) fn is_in(&self, fields: &Set) -> bool {
        let mut fields = Some(fields);
        for (at, element) in self.path.iter().enumerate() {
            let Some(node) = fields.and_then(|fields| fields.get(element)) else { return false };
            if at + 1 == self.path.len() {
                return set::is_member(node);
            }
            fields = node.as_object();
        }
        false
    }
}

fn owner(id: &ManagerId) -> String {
    let mut text = quote(&id.manager);
    if !id.subresource.is_empty() {
        text = format!("{text} with subresource {}", quote(&id.subresource));
    }
    if id.is_applied { text } else { format!("{text} using {}", id.api_version) }
}

/// Adds a conflict for each member of a set.
pub fn add(conflicts: &mut Vec<Conflict>, id: &ManagerId, fields: &Set) {
    let owner = owner(id);
    walk(&mut Vec::new(), fields, &mut |path| {
        conflicts.push(Conflict { owner: owner.clone(), path: path.to_vec() });
    });
}

/// Visits the members at each level before their descendants.
fn walk(path: &mut Vec<String>, fields: &Set, found: &mut impl FnMut(&[String])) {
    let elements = || fields.iter().filter(|(element, _)| *element != ".");
    for (element, _) in elements().filter(|(_, node)| set::is_member(node)) {
        path.push(element.clone());
        found(path);
        path.pop();
    }
    for (element, node) in elements() {
        if let Some(below) = node.as_object().filter(|_| set::has_children(node)) {
            path.push(element.clone());
            walk(path, below, found);
            path.pop();
        }
    }
}

pub fn message(conflicts: &[Conflict]) -> String {
    if let [conflict] = conflicts {
        return format!("Apply failed with 1 conflict: conflict with {}: {}", conflict.owner, conflict.field());
    }
    let mut owners: Vec<&str> = conflicts.iter().map(|conflict| conflict.owner.as_str()).collect();
    owners.sort_unstable();
    owners.dedup();
    let mut lines: Vec<String> = Vec::new();
    for owner in owners {
        lines.push(format!("conflicts with {owner}:"));
        let theirs = conflicts.iter().filter(|conflict| conflict.owner == owner);
        lines.extend(theirs.map(|conflict| format!("- {}", conflict.field())));
    }
    format!("Apply failed with {} conflicts: {}", conflicts.len(), lines.join("\n"))
}
