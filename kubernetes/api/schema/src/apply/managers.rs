//! The field managers of an object, as listed in `metadata.managedFields`.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::Write;
use super::set::{self, Set};
use super::topology::Topology;
use crate::{Object, ObjectExt};

/// The number of `Update` entries above which the oldest are merged.
const UPDATERS_MAX: usize = 10;
const ANCIENT: &str = "ancient-changes";

/// Identifies one entry of `managedFields`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ManagerId {
    pub manager: String,
    /// Whether the operation is `Apply` rather than `Update`.
    pub is_applied: bool,
    pub api_version: String,
    pub subresource: String,
}

impl ManagerId {
    /// An `Apply` entry keeps its identity across API versions, while an `Update` entry does not.
    fn is(&self, other: &ManagerId) -> bool {
        self.manager == other.manager
            && self.is_applied == other.is_applied
            && self.subresource == other.subresource
            && (self.is_applied || self.api_version == other.api_version)
    }
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub id: ManagerId,
    pub fields: Set,
    /// RFC 3339, or empty if unknown.
    pub time: String,
}

#[derive(Clone, Debug, Default)]
pub struct Managers(Vec<Entry>);

/// Returns why a `managedFields` list cannot be decoded, or `None` if it is valid.
pub fn managed_fields_error(list: &Value) -> Option<&'static str> {
    list.as_array()?.iter().find_map(entry_error)
}

fn entry_error(entry: &Value) -> Option<&'static str> {
    if !matches!(entry.text("/operation"), "Apply" | "Update") {
        Some("operation must be `Apply` or `Update`")
    } else if entry.text("/apiVersion").is_empty() {
        Some("apiVersion must not be empty")
    } else if entry.text("/fieldsType") != "FieldsV1" {
        Some("fieldsType must be FieldsV1")
    } else {
        None
    }
}

impl Managers {
    /// Decodes `managedFields`. Returns `None` if any entry is invalid.
    pub fn read(list: &Value) -> Option<Managers> {
        let entry = |entry: &Value| {
            if entry_error(entry).is_some() {
                return None;
            }
            let is_applied = entry["operation"] == "Apply";
            let api_version = entry.text("/apiVersion");
            Some(Entry {
                id: ManagerId {
                    manager: entry.text("/manager").to_owned(),
                    is_applied,
                    api_version: api_version.to_owned(),
                    subresource: entry.text("/subresource").to_owned(),
                },
                fields: entry.map("/fieldsV1").cloned().unwrap_or_default(),
                time: entry.text("/time").to_owned(),
            })
        };
        list.as_array()?.iter().map(entry).collect::<Option<Vec<Entry>>>().map(Managers)
    }

    /// Removes entries with duplicate identities, which a client can send. The last one wins.
    pub fn unique(self) -> Managers {
        let key = |ManagerId { manager, is_applied, api_version, subresource }: ManagerId| {
            (manager, subresource, (!is_applied).then_some(api_version))
        };
        let by_owner: BTreeMap<_, Entry> = self.0.into_iter().map(|entry| (key(entry.id.clone()), entry)).collect();
        Managers(by_owner.into_values().collect())
    }

    pub(crate) fn write_to(mut self, object: &mut Object) {
        let Some(metadata) = object.as_object_mut() else { return };
        let metadata = metadata.entry("metadata").or_insert_with(|| json!({}));
        let Some(metadata) = metadata.as_object_mut() else { return };
        if self.0.is_empty() {
            metadata.remove("managedFields");
            return;
        }
        self.0.sort_by(|a, b| {
            let key = |entry: &Entry| (!entry.id.is_applied, entry.time.clone(), entry.id.manager.clone());
            key(a).cmp(&key(b)).then_with(|| a.id.cmp(&b.id))
        });
        metadata.insert("managedFields".to_owned(), self.0.into_iter().map(Entry::into_value).collect());
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter()
    }

    pub fn retain(&mut self, keeps: impl FnMut(&mut Entry) -> bool) {
        self.0.retain_mut(keeps);
    }

    pub fn take(&mut self, id: &ManagerId) -> Option<Entry> {
        let at = self.0.iter().position(|entry| entry.id.is(id))?;
        Some(self.0.remove(at))
    }

    /// Adds fields to those that a manager already owns.
    pub fn own(&mut self, id: ManagerId, mut fields: Set, now: &str) {
        if let Some(before) = self.take(&id) {
            // A union clones its second operand, so pass the changed fields, which are usually fewer.
            let changed = std::mem::replace(&mut fields, before.fields);
            set::union_with(&mut fields, &changed);
        }
        self.put(id, fields, now.to_owned());
    }

    pub fn put(&mut self, id: ManagerId, fields: Set, time: String) {
        self.0.push(Entry { id, fields, time });
    }

    /// Merges the oldest `Update` entries of each API version to bound the length of the list.
    pub(crate) fn cap(&mut self) {
        let updaters = self.0.iter().filter(|entry| !entry.id.is_applied).count();
        if updaters <= UPDATERS_MAX {
            return;
        }
        let (mut updates, applied): (Vec<Entry>, Vec<Entry>) =
            std::mem::take(&mut self.0).into_iter().partition(|entry| !entry.id.is_applied);
        updates.sort_by(|a, b| (&a.time, &a.id).cmp(&(&b.time, &b.id)));
        let mut over = updates.len() - UPDATERS_MAX;
        let mut kept: Vec<Entry> = Vec::new();
        for entry in updates {
            let is_same_version = |other: &&mut Entry| other.id.api_version == entry.id.api_version;
            match kept.iter_mut().find(is_same_version).filter(|_| over > 0) {
                Some(oldest) => {
                    set::union_with(&mut oldest.fields, &entry.fields);
                    oldest.time = entry.time;
                    oldest.id.manager = ANCIENT.to_owned();
                    oldest.id.subresource = String::new();
                    over -= 1;
                }
                None => kept.push(entry),
            }
        }
        self.0 = applied;
        self.0.extend(kept);
    }

    /// Collapses the ownership of fields that were granular and that the schema now declares atomic.
    pub(crate) fn reconcile_with_schema(&mut self, write: &Write<'_>, live: &Object) {
        self.0.retain_mut(|entry| {
            if entry.id.api_version == write.api_version {
                reconcile(write.topology(), &mut entry.fields);
                return true;
            }
            let Some((_, schema)) = (write.convert)(live, &entry.id.api_version) else { return false };
            reconcile(Topology::of_type(&schema), &mut entry.fields);
            true
        });
    }
}

fn reconcile(topology: Topology<'_>, fields: &mut Set) {
    for (element, node) in fields.iter_mut().filter(|(element, _)| *element != ".") {
        match (topology.below(element), &mut *node) {
            // Upstream leaves the ownership of a free-form object as it is.
            (Some(Topology::Custom(below)), _) if below.is_free_form() => {}
            (Some(below), node) if below.is_atomic() && set::has_children(node) => *node = Value::Object(Map::new()),
            (Some(below), Value::Object(children)) => reconcile(below, children),
            _ => {}
        }
    }
}

impl Entry {
    fn into_value(self) -> Value {
        let mut entry = Map::new();
        let operation = if self.id.is_applied { "Apply" } else { "Update" };
        for (name, text) in [
            ("manager", self.id.manager),
            ("operation", operation.to_owned()),
            ("apiVersion", self.id.api_version),
            ("time", self.time),
            ("fieldsType", "FieldsV1".to_owned()),
            ("subresource", self.id.subresource),
        ] {
            if !text.is_empty() {
                entry.insert(name.to_owned(), text.into());
            }
        }
        entry.insert("fieldsV1".to_owned(), Value::Object(self.fields));
        Value::Object(entry)
    }
}
