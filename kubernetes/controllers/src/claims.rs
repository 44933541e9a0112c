//! Which objects an owner manages. It takes those without a manager that its selector matches, and lets go of its own
//! that the selector no longer matches (`pkg/controller/controller_ref_manager.go`).

use std::sync::Arc;

use api_client::{Change, Key, Patch, Resource};
use schema::{LabelSelector, Object, ObjectExt};
use serde_json::json;

use crate::{Plan, Question, Step, Stop, View, Watch, Write, by_controller, compat::owners};

/// An owner that claims objects.
pub struct Claimant<'a> {
    pub owner: &'a Object,
    pub resource: &'a Resource,
    pub selects: &'a dyn Fn(&Object) -> bool,
    /// Each object has it from when it is taken until it is let go.
    pub finalizer: Option<&'static str>,
}

/// What the owner has, or the writes that come before that is clear.
pub enum Claimed {
    Objects(Vec<Arc<Object>>),
    First(Plan),
}

impl Claimant<'_> {
    /// Of `resource`'s objects that `may` allows.
    pub fn claim(&self, view: &dyn View, resource: &Resource, may: fn(&Object) -> bool) -> Result<Claimed, Stop> {
        let mut own = view.find(resource, by_controller, self.owner.uid());
        own.retain(|object| may(object));
        let mut writes = Vec::new();
        if self.owner.is_deleted() {
            own.retain(|object| (self.selects)(object));
            return Ok(Claimed::Objects(own));
        }
        own.retain(|object| {
            let keep = (self.selects)(object);
            if !keep {
                writes.push(self.release(resource, object));
            }
            keep
        });
        let orphans = view.find(resource, by_controller, &format!("orphans/{}", self.owner.namespace()));
        let mut adopted = orphans.iter().filter(|o| may(o) && !o.is_deleted() && (self.selects)(o)).peekable();
        if adopted.peek().is_some() {
            self.check_alive(view)?;
            writes.extend(adopted.map(|object| self.adopt(resource, object)));
        }
        if writes.is_empty() {
            return Ok(Claimed::Objects(own));
        }
        Ok(Claimed::First(Plan { steps: vec![Step::Together(writes)], ..Plan::default() }))
    }

    /// The cache may not show yet that the owner is being deleted.
    fn check_alive(&self, view: &dyn View) -> Result<(), Stop> {
        let (kind, key) = (&self.resource.kind, Key::of(self.owner));
        match &*view.ask(Question::object(self.resource, &key.namespace, &key.name))? {
            Ok(fresh) if fresh.uid() != self.owner.uid() => Err(Stop::Retry(format!(
                "original {kind} {key} is gone: got uid {}, wanted {}",
                fresh.uid(),
                self.owner.uid()
            ))),
            Ok(fresh) if fresh.is_deleted() => Err(Stop::Retry(format!("{kind} {key} has just been deleted"))),
            Ok(_) => Ok(()),
            Err(error) => Err(Stop::Retry(error.to_string())),
        }
    }

    fn adopt(&self, resource: &Resource, object: &Object) -> Write {
        let mut metadata = json!({
            "uid": object.uid(),
            "ownerReferences": [self.resource.owner_reference(self.owner, true)],
        });
        if let Some(finalizer) = self.finalizer {
            metadata["finalizers"] = json!([finalizer]);
        }
        Write::patch(resource, object, Patch::Strategic(json!({"metadata": metadata})))
    }

    fn release(&self, resource: &Resource, object: &Object) -> Write {
        let mut metadata = json!({
            "uid": object.uid(),
            "ownerReferences": [{"$patch": "delete", "uid": self.owner.uid()}],
        });
        if let Some(finalizer) = self.finalizer {
            metadata["$deleteFromPrimitiveList/finalizers"] = json!([finalizer]);
        }
        Write::patch(resource, object, Patch::Strategic(json!({"metadata": metadata})))
    }
}

/// `spec.selector`; plain labels in a ReplicationController. One that cannot be read selects nothing.
pub fn selector(owner: &Object) -> LabelSelector {
    let selector = &owner["spec"]["selector"];
    if owner["kind"] == "ReplicationController" {
        return selector.as_object().map_or_else(LabelSelector::nothing, LabelSelector::from_labels);
    }
    LabelSelector::from_object(selector).unwrap_or_else(|_| LabelSelector::nothing())
}

/// Objects concern their manager; those without one concern all owners that would take them.
pub fn watch(resource: &Resource, owner: &Resource) -> Watch {
    let owner = owner.clone();
    Watch::new(resource, move |change, view| {
        let mut keys = owners(change, &owner.kind);
        if let Some(orphan) = may_be_adopted(change) {
            let takers = view.list(&owner, orphan.namespace());
            let takers = takers.iter().filter(|taker| {
                let selector = selector(taker);
                !selector.is_everything() && selector.matches(orphan)
            });
            keys.extend(takers.map(|taker| Key::of(taker)));
        }
        keys
    })
}

/// An object without a manager that has changed in what matters to one.
fn may_be_adopted(change: &Change) -> Option<&Object> {
    let new = change.new.as_deref().filter(|new| new.controller().is_none() && !new.is_deleted())?;
    let is_news = change.old.as_deref().is_none_or(|old| {
        old.controller().is_some() || old.pointer("/metadata/labels") != new.pointer("/metadata/labels")
    });
    is_news.then_some(new)
}
