//! The owners of an object's fields, as `metadata.managedFields` lists them.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::Write;
use super::form::Form;
use super::set::{self, Set};
use crate::{Object, ObjectExt};

/// Owners by updates, beyond which the oldest are put together.
const UPDATERS_MAX: usize = 10;
const ANCIENT: &str = "ancient-changes";

/// One owner.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Who {
    pub manager: String,
    /// By apply; otherwise by an update of any kind.
    pub is_applied: bool,
    pub api_version: String,
    pub subresource: String,
}

impl Who {
    /// Somebody who applies is the same in all versions.
    fn is(&self, other: &Who) -> bool {
        self.manager == other.manager
            && self.is_applied == other.is_applied
            && self.subresource == other.subresource
            && (self.is_applied || self.api_version == other.api_version)
    }
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub who: Who,
    pub fields: Set,
    /// RFC 3339, empty if it is not known.
    pub time: String,
}

#[derive(Clone, Debug, Default)]
pub struct Managers(Vec<Entry>);

/// Why a list of owners cannot be read.
pub fn fault(list: &Value) -> Option<&'static str> {
    list.as_array()?.iter().find_map(entry_fault)
}

fn entry_fault(entry: &Value) -> Option<&'static str> {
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
    /// `None` if an entry is none that a server writes.
    pub fn read(list: &Value) -> Option<Managers> {
        let entry = |entry: &Value| {
            if entry_fault(entry).is_some() {
                return None;
            }
            let (is_applied, api_version) = (entry["operation"] == "Apply", entry.text("/apiVersion"));
            Some(Entry {
                who: Who {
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

    /// A client may have given two entries one owner. The later one stays.
    pub fn unique(self) -> Managers {
        let key = |Who { manager, is_applied, api_version, subresource }: Who| {
            (manager, subresource, (!is_applied).then_some(api_version))
        };
        let by_owner: BTreeMap<_, Entry> = self.0.into_iter().map(|entry| (key(entry.who.clone()), entry)).collect();
        Managers(by_owner.into_values().collect())
    }

    pub fn write_to(mut self, object: &mut Object) {
        let Some(metadata) = object.as_object_mut() else { return };
        let metadata = metadata.entry("metadata").or_insert_with(|| json!({}));
        let Some(metadata) = metadata.as_object_mut() else { return };
        if self.0.is_empty() {
            metadata.remove("managedFields");
            return;
        }
        self.0.sort_by(|a, b| {
            let key = |entry: &Entry| (!entry.who.is_applied, entry.time.clone(), entry.who.manager.clone());
            key(a).cmp(&key(b)).then_with(|| a.who.cmp(&b.who))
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

    pub fn take(&mut self, who: &Who) -> Option<Entry> {
        let at = self.0.iter().position(|entry| entry.who.is(who))?;
        Some(self.0.remove(at))
    }

    /// Gives somebody these fields besides those that it has.
    pub fn own(&mut self, who: Who, mut fields: Set, now: &str) {
        if let Some(before) = self.take(&who) {
            // What is united is copied, and what has changed is less.
            let changed = std::mem::replace(&mut fields, before.fields);
            set::unite(&mut fields, &changed);
        }
        self.put(who, fields, now.to_owned());
    }

    pub fn put(&mut self, who: Who, fields: Set, time: String) {
        self.0.push(Entry { who, fields, time });
    }

    /// Puts the oldest updaters of each version together, so that the list stays short.
    pub fn cap(&mut self) {
        let updaters = self.0.iter().filter(|entry| !entry.who.is_applied).count();
        if updaters <= UPDATERS_MAX {
            return;
        }
        let (mut updates, applied): (Vec<Entry>, Vec<Entry>) =
            std::mem::take(&mut self.0).into_iter().partition(|entry| !entry.who.is_applied);
        updates.sort_by(|a, b| (&a.time, &a.who).cmp(&(&b.time, &b.who)));
        let mut over = updates.len() - UPDATERS_MAX;
        let mut kept: Vec<Entry> = Vec::new();
        for entry in updates {
            let is_same_version = |other: &&mut Entry| other.who.api_version == entry.who.api_version;
            match kept.iter_mut().find(is_same_version).filter(|_| over > 0) {
                Some(oldest) => {
                    set::unite(&mut oldest.fields, &entry.fields);
                    oldest.time = entry.time;
                    oldest.who.manager = ANCIENT.to_owned();
                    oldest.who.subresource = String::new();
                    over -= 1;
                }
                None => kept.push(entry),
            }
        }
        self.0 = applied;
        self.0.extend(kept);
    }

    /// Where a type owns as a whole now what was owned by parts before, so do the owners.
    pub fn follow_schema(&mut self, write: &Write<'_>, live: &Object) {
        self.0.retain_mut(|entry| {
            if entry.who.api_version == write.api_version {
                follow(write.form(), &mut entry.fields);
                return true;
            }
            let Some((_, schema)) = (write.convert)(live, &entry.who.api_version) else { return false };
            follow(Form::of_type(&schema), &mut entry.fields);
            true
        });
    }
}

fn follow(form: Form<'_>, fields: &mut Set) {
    for (element, node) in fields.iter_mut().filter(|(element, _)| *element != ".") {
        match (form.below(element), &mut *node) {
            (Some(Form::Leaf), node) if set::has_children(node) => *node = Value::Object(Map::new()),
            (Some(below), Value::Object(children)) => follow(below, children),
            _ => {}
        }
    }
}

impl Entry {
    fn into_value(self) -> Value {
        let mut entry = Map::new();
        let operation = if self.who.is_applied { "Apply" } else { "Update" };
        for (name, text) in [
            ("manager", self.who.manager),
            ("operation", operation.to_owned()),
            ("apiVersion", self.who.api_version),
            ("time", self.time),
            ("fieldsType", "FieldsV1".to_owned()),
            ("subresource", self.who.subresource),
        ] {
            if !text.is_empty() {
                entry.insert(name.to_owned(), text.into());
            }
        }
        entry.insert("fieldsV1".to_owned(), Value::Object(self.fields));
        Value::Object(entry)
    }
}
