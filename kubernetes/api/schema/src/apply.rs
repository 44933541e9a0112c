//! Field management (`metadata.managedFields`) and server-side apply. Upstream: `apimachinery/pkg/util/managedfields`
//! and `structured-merge-diff`.
//!
//! ```text
//! stored    {a: 1, b: 2}   managedFields: x applied {a}, y updated {b}
//! x applies {a: 3}         -> {a: 3, b: 2}
//! x applies {b: 3}         -> conflict with y; with force: {b: 3}, and a is pruned because it has no owner
//! ```
//!
//! Every write goes through this module: [`record`] tracks a create, update or patch, and [`apply`] performs an apply.
//! Objects must be in the API version of the request.

mod compare;
mod conflict;
mod field_set;
mod managers;
mod merge;
mod node;
mod prune;
mod set;
mod topology;
mod verify;

use std::sync::LazyLock;

use serde_json::{Map, Value, json};

use crate::go_format::go_json;
use crate::types::TypeRef;
use crate::{Object, ObjectExt};
use compare::{Comparison, compare};
pub use conflict::Conflict;
pub use managers::managed_fields_error;
use managers::{ManagerId, Managers};
use set::Set;
use topology::Topology;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Fields that no manager ever owns.
const STRIPPED_FIELDS: [&str; 12] = [
    "apiVersion",
    "kind",
    "metadata",
    "metadata.name",
    "metadata.namespace",
    "metadata.creationTimestamp",
    "metadata.selfLink",
    "metadata.uid",
    "metadata.clusterName",
    "metadata.generation",
    "metadata.managedFields",
    "metadata.resourceVersion",
];

/// The parts of a write request that field management needs.
pub struct Write<'a> {
    pub schema: &'a TypeRef,
    /// The API version of the request, such as `apps/v1`.
    pub api_version: &'a str,
    pub kind: &'a str,
    /// Empty for the resource itself.
    pub subresource: &'a str,
    /// The `fieldManager` parameter, or the prefix of the client's user agent.
    pub manager: &'a str,
    /// Paths that this kind of write cannot change (upstream's reset fields), such as `status` or `metadata.labels`.
    pub resets: &'a [&'a str],
    /// RFC 3339, whole seconds.
    pub now: &'a str,
    /// Converts an object to the API version that another manager used. Returns `None` if that version no longer
    /// exists.
    pub convert: &'a dyn Fn(&Object, &str) -> Option<(Object, TypeRef)>,
}

/// Why an apply was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// 400 `BadRequest`.
    #[error("{0}")]
    NotUnderstood(String),
    /// 409 `Conflict`, with one `FieldManagerConflict` cause per field.
    #[error("{}", conflict::message(.0))]
    Conflicts(Vec<Conflict>),
    /// 500 without a reason.
    #[error("{0}")]
    Failed(String),
}

impl Write<'_> {
    fn manager_id(&self, is_applied: bool) -> ManagerId {
        self.named(self.manager, is_applied)
    }

    fn named(&self, manager: &str, is_applied: bool) -> ManagerId {
        ManagerId {
            manager: if manager.is_empty() { "unknown" } else { manager }.to_owned(),
            is_applied,
            api_version: self.api_version.to_owned(),
            subresource: self.subresource.to_owned(),
        }
    }

    fn topology(&self) -> Topology<'_> {
        Topology::of_type(self.schema)
    }

    fn resets(&self) -> Set {
        self.resets.iter().fold(Set::new(), |set, path| set::with_path(set, path))
    }
}

/// Updates `managedFields` in `new` after a create (`live` is `None`), an update or a patch.
///
/// An existing object without `managedFields` stays untracked until its first apply. `managedFields: []` in `new`
/// clears the entries. Nothing is recorded while an associative list has an item without its key fields, or a custom
/// resource has a value that apply would refuse.
pub fn record(write: &Write<'_>, live: Option<&Object>, new: &mut Object) {
    let sent = new.get_mut("metadata").and_then(Value::as_object_mut).and_then(|fields| fields.remove("managedFields"));
    let stored = live.and_then(|live| live["metadata"].get("managedFields"));
    let sent = sent.filter(|_| write.subresource.is_empty());
    let is_reset = |sent: &Value| sent == &json!([]) || sent == &json!([{}]);
    let managers = match sent {
        Some(sent) if is_reset(&sent) => Managers::default(),
        Some(sent) if stored != Some(&sent) => match Managers::read(&sent) {
            Some(managers) if !managers.is_empty() => managers.unique(),
            _ => stored.and_then(Managers::read).unwrap_or_default(),
        },
        _ => stored.and_then(Managers::read).unwrap_or_default(),
    };
    if managers.is_empty() && live.is_some_and(|live| !live.uid().is_empty()) {
        return;
    }
    let nothing = Value::Object(Map::new());
    let live = live.unwrap_or(&nothing);
    let is_trackable =
        |object: &Object| verify::has_keys(write.schema, object) && verify::verify_live(write, object).is_ok();
    if !is_trackable(live) || !is_trackable(new) {
        return;
    }
    let mut managers = update(write, live, new, managers, write.manager_id(false));
    managers.cap();
    managers.write_to(new);
}

/// Transfers ownership of the changed fields from all other managers to the writer.
fn update(write: &Write<'_>, live: &Object, new: &Object, mut managers: Managers, id: ManagerId) -> Managers {
    let resets = write.resets();
    let mut changes = compare(write.topology(), live, new);
    changes.exclude(&resets);
    // The schema of a custom resource may have changed since the last write.
    if changes.is_empty() && write.schema.structural.is_none() {
        return managers;
    }
    managers.reconcile_with_schema(write, live);
    let mut others = Versions { write, old: live, new, resets: &resets, seen: Vec::new() };
    managers.retain(|entry| {
        let Some(changes) = others.changes(&entry.id.api_version, &changes) else { return false };
        for changed in [&changes.modified, &changes.added, &changes.removed] {
            set::subtract(&mut entry.fields, changed);
        }
        !entry.fields.is_empty()
    });
    let Comparison { added: mut taken, modified, .. } = changes;
    set::union_with(&mut taken, &modified);
    strip(&mut taken);
    if !taken.is_empty() {
        managers.own(id, taken, write.now);
    }
    managers
}

/// Removes the fields that no manager ever owns.
fn strip(fields: &mut Set) {
    static NEVER: LazyLock<Set> = LazyLock::new(|| STRIPPED_FIELDS.into_iter().fold(Set::new(), set::with_path));
    set::subtract(fields, &NEVER);
}

/// Caches the comparison of the old and new object for each API version that a manager uses.
struct Versions<'a, 'w> {
    write: &'a Write<'w>,
    old: &'a Object,
    new: &'a Object,
    resets: &'a Set,
    seen: Vec<(String, Option<Comparison>)>,
}

impl Versions<'_, '_> {
    /// Returns `None` if the version no longer exists.
    fn changes<'c>(&'c mut self, version: &str, current: &'c Comparison) -> Option<&'c Comparison> {
        if version == self.write.api_version {
            return Some(current);
        }
        if let Some(at) = self.seen.iter().position(|(seen, _)| seen == version) {
            return self.seen[at].1.as_ref();
        }
        let changes = (self.write.convert)(self.old, version).and_then(|(old, schema)| {
            let (new, _) = (self.write.convert)(self.new, version)?;
            let mut changes = compare(Topology::of_type(&schema), &old, &new);
            // Upstream knows a custom resource's reset fields only in the version of the request, but for `/status`.
            if schema.structural.is_none() || self.write.subresource == "status" {
                changes.exclude(self.resets);
            }
            Some(changes)
        });
        self.seen.push((version.to_owned(), changes));
        self.seen.last().and_then(|(_, changes)| changes.as_ref())
    }
}

/// Merges an apply configuration into `live`, or creates the object if there is none. Fields that the manager applied
/// earlier, now omits, and shares with no other manager are pruned. The caller must still default the result.
pub fn apply(write: &Write<'_>, live: Option<&Object>, config: &Object, force: bool) -> Result<Object, ApplyError> {
    let version = config.text("/apiVersion");
    let kind = config.text("/kind");
    if version != write.api_version || kind != write.kind {
        let slash = if version.contains('/') { "" } else { "/" };
        return Err(ApplyError::NotUnderstood(format!("invalid object type: {slash}{version}, Kind={kind}")));
    }
    if config.pointer("/metadata/managedFields").is_some_and(|fields| !fields.is_null()) {
        return Err(ApplyError::NotUnderstood("metadata.managedFields must be nil".to_owned()));
    }
    verify::verify(write, config)?;
    let empty = || json!({"apiVersion": version, "kind": kind, "metadata": {}});
    let base = live.map_or_else(empty, without_managed_fields);
    let mut managers = live.and_then(|live| Managers::read(&live["metadata"]["managedFields"])).unwrap_or_default();
    verify::verify_live(write, &base)?;
    if managers.is_empty() && live.is_some() {
        let nothing = Value::Object(Map::new());
        managers = update(write, &nothing, &base, managers, write.named("before-first-apply", false));
    }
    managers.reconcile_with_schema(write, &base);
    let for_retry = (write.manager == "kubectl" && !force).then(|| managers.clone());
    let applied = match (merge_config(write, &base, config, managers, force), for_retry) {
        // When kubectl migrates from client-side apply, the fields in the last-applied annotation do not conflict.
        (Err(ApplyError::Conflicts(conflicts)), Some(managers)) => {
            let Some(allowed) = last_applied(write, &base) else { return Err(ApplyError::Conflicts(conflicts)) };
            let left: Vec<Conflict> = conflicts.into_iter().filter(|conflict| !conflict.is_in(&allowed)).collect();
            if !left.is_empty() {
                return Err(ApplyError::Conflicts(left));
            }
            merge_config(write, &base, config, managers, true)
        }
        (applied, _) => applied,
    };
    let (mut object, managers) = applied?;
    if write.manager == "kubectl" && object.annotation(LAST_APPLIED).is_some_and(|text| !text.is_empty()) {
        update_last_applied(&mut object, config);
    }
    managers.write_to(&mut object);
    Ok(object)
}

fn without_managed_fields(object: &Object) -> Object {
    let Value::Object(fields) = object else { return object.clone() };
    let copy = |(name, value): (&String, &Value)| match value {
        Value::Object(metadata) if name == "metadata" => {
            let kept = metadata.iter().filter(|(name, _)| *name != "managedFields");
            (name.clone(), Value::Object(kept.map(|(name, value)| (name.clone(), value.clone())).collect()))
        }
        _ => (name.clone(), value.clone()),
    };
    Value::Object(fields.iter().map(copy).collect())
}

fn merge_config(
    write: &Write<'_>,
    live: &Object,
    config: &Object,
    mut managers: Managers,
    force: bool,
) -> Result<(Object, Managers), ApplyError> {
    let topology = write.topology();
    let resets = write.resets();
    let mut new = live.clone();
    merge::merge(topology, &mut new, config)
        .map_err(|why| ApplyError::Failed(format!("failed to merge config: {why}")))?;
    let mut fields = field_set::fields_of(topology, config);
    set::exclude(&mut fields, &resets);
    let id = write.manager_id(true);
    let last = managers.take(&id);
    let time = last.as_ref().map(|last| last.time.clone()).unwrap_or_default();
    let mut owned = fields.clone();
    strip(&mut owned);
    // Most applies change values at most. They omit no field, so there is nothing to prune.
    if let Some(last) = last.as_ref().filter(|last| last.id.api_version != write.api_version || last.fields != owned) {
        new = prune::prune(write, new, &managers, &fields, last);
    }
    let mut changes = compare(topology, live, &new);
    changes.exclude(&resets);
    let mut conflicts: Vec<Conflict> = Vec::new();
    let mut versions = Versions { write, old: live, new: &new, resets: &resets, seen: Vec::new() };
    managers.retain(|entry| {
        let Some(changes) = versions.changes(&entry.id.api_version, &changes) else { return false };
        let mut changed = changes.modified.clone();
        set::union_with(&mut changed, &changes.added);
        let taken = set::intersection(&entry.fields, &changed);
        if !taken.is_empty() {
            conflict::add(&mut conflicts, &entry.id, &taken);
        }
        set::subtract(&mut entry.fields, &taken);
        set::subtract(&mut entry.fields, &changes.removed);
        !entry.fields.is_empty()
    });
    if !force && !conflicts.is_empty() {
        return Err(ApplyError::Conflicts(conflicts));
    }
    if !owned.is_empty() {
        // The entry's timestamp advances only if the object changed.
        let time = if new == *live { time } else { write.now.to_owned() };
        managers.put(id, owned, time);
    }
    Ok((new, managers))
}

/// Returns the fields that client-side apply set and that have not changed since.
fn last_applied(write: &Write<'_>, live: &Object) -> Option<Set> {
    let text = live.annotation(LAST_APPLIED).filter(|text| !text.is_empty())?;
    let last: Object = serde_json::from_str(text).ok()?;
    if last.text("/apiVersion") != write.api_version || verify::verify(write, &last).is_err() {
        return None;
    }
    let mut fields = field_set::fields_of(write.topology(), &last);
    let changes = compare(write.topology(), &last, live);
    for changed in [&changes.modified, &changes.added, &changes.removed] {
        set::subtract(&mut fields, changed);
    }
    Some(fields)
}

/// Keeps the last-applied annotation current, so that the user can return to client-side apply.
fn update_last_applied(object: &mut Object, config: &Object) {
    let mut config = config.clone();
    let annotations = config.get_mut("metadata").and_then(|metadata| metadata.get_mut("annotations"));
    if let Some(annotations) = annotations.and_then(Value::as_object_mut) {
        annotations.remove(LAST_APPLIED);
    }
    let Some(annotations) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) else { return };
    annotations.insert(LAST_APPLIED.to_owned(), (go_json(&config) + "\n").into());
    let size: usize = annotations.iter().map(|(key, value)| key.len() + value.as_str().map_or(0, str::len)).sum();
    if size > 256 << 10 {
        annotations.remove(LAST_APPLIED);
    }
}

/// Returns the paths of the atomic lists and objects in an apply configuration for a custom resource. Applying one would
/// drop the entries that it omits.
pub fn custom_atomic_paths(of: &TypeRef, config: &Value) -> Vec<String> {
    fn collect(topology: Topology<'_>, value: &Value, path: &str, found: &mut Vec<String>) {
        match (topology.items(), value) {
            (_, Value::Object(fields)) if topology.is_granular() => {
                for (name, value) in fields {
                    if let Some(topology) = topology.field(name) {
                        collect(topology, value, &format!("{path}.{name}"), found);
                    }
                }
            }
            (Some(list), Value::Array(items)) => {
                for (at, item) in items.iter().enumerate() {
                    collect(list.topology(), item, &format!("{path}[{at}]"), found);
                }
            }
            (_, Value::Object(_) | Value::Array(_)) => found.push(path.to_owned()),
            _ => {}
        }
    }
    let mut found = Vec::new();
    if of.structural.is_some() {
        collect(Topology::of_type(of), config, "", &mut found);
    }
    found
}

/// Restores the old `managedFields` timestamps if nothing else changed, which makes the write a no-op.
pub fn keep_times(old: &Object, new: &mut Object) {
    let before = old.items("/metadata/managedFields");
    let after = new.items("/metadata/managedFields");
    let is_same = |(a, b): (&Value, &Value)| {
        let (Some(a), Some(b)) = (a.as_object(), b.as_object()) else { return false };
        let timeless = |fields: &'_ Map<String, Value>| fields.len() - usize::from(fields.contains_key("time"));
        timeless(a) == timeless(b) && a.iter().all(|(name, value)| name == "time" || b.get(name) == Some(value))
    };
    if before.is_empty() || before == after || before.len() != after.len() || !before.iter().zip(after).all(is_same) {
        return;
    }
    let Some(place) = new.pointer_mut("/metadata/managedFields") else { return };
    let after = std::mem::replace(place, Value::from(before.to_vec()));
    if new != old
        && let Some(place) = new.pointer_mut("/metadata/managedFields")
    {
        *place = after;
    }
}

#[cfg(test)]
mod tests;
