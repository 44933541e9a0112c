//! The past templates of a StatefulSet or DaemonSet, stored as ControllerRevisions (`pkg/controller/history/`).
//! `kubectl rollout undo` goes back to one of them.

use std::{cell::LazyCell, sync::Arc};

use api_types::{
    ApiObject, DecodeError, Json,
    apps::{ControllerRevision, DaemonSet, StatefulSet},
    core::PodTemplateSpec,
    meta::ObjectMeta,
};
use serde_json::{Value, json};

use crate::{
    objects::controller_ref::{Claimed, ControllerRefManager, Owner},
    runner::{Plan, Stop, View, Write},
    workloads::template::{compute_hash, equal_ignore_hash, fnv_1, without_hash},
};

/// The label of a pod that names its revision.
pub const REVISION_HASH_LABEL: &str = "controller-revision-hash";
/// The part of a revision's name that comes from its owner. The rest of 253 characters is for a dash and the hash.
const NAME_PREFIX_MAX: usize = 223;
/// How many taken names one sync skips. Each costs a hash of the template, and a user can take any number of them.
const COLLISIONS_MAX: i32 = 16;

/// A kind that keeps its templates in ControllerRevisions.
pub trait Revisioned: Owner {
    /// The label of a revision that holds its hash.
    const HASH_LABEL: &'static str;

    fn template(&self) -> &PodTemplateSpec;
    fn revision_history_limit(&self) -> Option<i32>;
    fn collision_count(&self) -> Option<i32>;
    /// The hash of a new revision with this `data`.
    fn hash(&self, data: &Value, collision_count: i32) -> String;
}

impl Revisioned for StatefulSet {
    const HASH_LABEL: &'static str = "controller.kubernetes.io/hash";

    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }

    fn revision_history_limit(&self) -> Option<i32> {
        self.spec.revision_history_limit
    }

    fn collision_count(&self) -> Option<i32> {
        self.status.collision_count
    }

    fn hash(&self, data: &Value, collision_count: i32) -> String {
        fnv_1(format!("{}{collision_count}", go_json(data)).as_bytes())
    }
}

impl Revisioned for DaemonSet {
    const HASH_LABEL: &'static str = REVISION_HASH_LABEL;

    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }

    fn revision_history_limit(&self) -> Option<i32> {
        self.spec.revision_history_limit
    }

    fn collision_count(&self) -> Option<i32> {
        self.status.collision_count
    }

    fn hash(&self, _: &Value, collision_count: i32) -> String {
        compute_hash(&self.spec.template, Some(collision_count).filter(|count| *count > 0))
    }
}

pub struct History {
    /// Oldest first.
    revisions: Vec<Arc<ControllerRevision>>,
}

/// The revision that has the owner's present template.
pub struct UpdateRevision {
    pub revision: Arc<ControllerRevision>,
    /// Creates or renumbers the revision, if that is needed.
    pub write: Option<Write>,
    pub collision_count: i32,
}

impl History {
    /// The owner's revisions, or the plan that adopts and releases revisions first.
    pub fn claim(owner: &impl Revisioned, view: &View) -> Result<Result<Self, Plan>, Stop> {
        Ok(match ControllerRefManager::new(owner).claim::<ControllerRevision>(view, |_| true)? {
            Claimed::Pending(plan) => Err(plan),
            Claimed::Objects(mut revisions) => {
                // The view orders by name, which breaks the remaining ties.
                revisions.sort_by_key(|revision| (revision.revision, revision.metadata.creation_timestamp));
                Ok(Self { revisions })
            }
        })
    }

    pub fn by_name(&self, name: &str) -> Option<&Arc<ControllerRevision>> {
        self.revisions.iter().find(|revision| revision.name() == name)
    }

    /// Finds the newest revision with the owner's template and gives it the highest number, or creates one.
    pub fn update_revision(&self, owner: &impl Revisioned, view: &View) -> UpdateRevision {
        let next = self.revisions.last().map_or(0, |last| last.revision).saturating_add(1);
        let has_template = matcher(owner.template());
        let Some(at) = self.revisions.iter().rposition(|revision| has_template(revision)) else {
            return new_revision(owner, next, view);
        };
        let mut revision = self.revisions[at].clone();
        let mut write = None;
        if at + 1 < self.revisions.len() {
            Arc::make_mut(&mut revision).revision = next;
            write = Some(Write::update((*revision).clone()));
        }
        UpdateRevision { revision, write, collision_count: owner.collision_count().unwrap_or(0) }
    }

    /// The other revisions with the same data as `kept`.
    pub fn duplicates_of(&self, kept: &ControllerRevision) -> Vec<&ControllerRevision> {
        let others = self.revisions.iter().map(Arc::as_ref).filter(|other| other.name() != kept.name());
        others.filter(|other| other.data.as_str() == kept.data.as_str()).collect()
    }

    /// Deletes the oldest unused revisions beyond the owner's limit.
    pub fn truncate(&self, owner: &impl Revisioned, is_live: impl Fn(&ControllerRevision) -> bool) -> Vec<Write> {
        let Ok(limit) = usize::try_from(owner.revision_history_limit().unwrap_or(10)) else { return Vec::new() };
        if self.revisions.len() <= limit {
            return Vec::new();
        }
        let unused: Vec<_> = self.revisions.iter().filter(|revision| !is_live(revision)).collect();
        let surplus = unused.len().saturating_sub(limit);
        unused.into_iter().take(surplus).map(|revision| Write::delete(&**revision)).collect()
    }
}

/// A revision's data is a strategic merge patch of its owner, which replaces `spec.template`.
pub fn template_of(revision: &ControllerRevision) -> Result<PodTemplateSpec, DecodeError> {
    let mut template = DaemonSet::from_slice(revision.data.as_str().as_bytes())?.spec.template;
    template.unknown_fields.remove("$patch");
    Ok(template)
}

/// Tells whether a revision has this template, which is encoded at most once for any number of revisions.
fn matcher(template: &PodTemplateSpec) -> impl Fn(&ControllerRevision) -> bool {
    // Unknown fields are compared as text, and a revision has their keys sorted while its owner may not.
    let json = LazyCell::new(|| without_hash(template).to_json());
    move |revision| {
        template_of(revision)
            .is_ok_and(|stored| equal_ignore_hash(&stored, template) || without_hash(&stored).to_json() == *json)
    }
}

fn new_revision<O: Revisioned>(owner: &O, number: i64, view: &View) -> UpdateRevision {
    let mut template = owner.template().clone();
    template.unknown_fields.insert("$patch", &json!("replace"));
    let data = json!({"spec": {"template": template.to_json()}});
    let prefix = &owner.name()[..owner.name().len().min(NAME_PREFIX_MAX)];
    let mut collision_count = owner.collision_count().unwrap_or(0);
    let has_template = matcher(owner.template());
    let last_count = collision_count.wrapping_add(COLLISIONS_MAX);
    let (name, hash) = loop {
        let hash = owner.hash(&data, collision_count);
        let name = format!("{prefix}-{hash}");
        match view.get::<ControllerRevision>(owner.namespace(), &name) {
            None => break (name, hash),
            // A predecessor of the owner left it, and it is about to be adopted or deleted. Another name would make
            // the pods look outdated.
            Some(revision) if has_template(&revision) => {
                return UpdateRevision { revision, write: None, collision_count };
            }
            // The create is then refused.
            Some(_) if collision_count == last_count => break (name, hash),
            Some(_) => collision_count = collision_count.wrapping_add(1),
        }
    };
    let mut metadata = ObjectMeta {
        labels: template.metadata.labels,
        annotations: owner.metadata().annotations.clone(),
        owner_references: [owner.controller_reference()].into(),
        ..ObjectMeta::named(owner.namespace(), &name)
    };
    metadata.labels.insert(O::HASH_LABEL, hash);
    let revision = ControllerRevision { metadata, data: (&data).into(), revision: number, ..Default::default() };
    UpdateRevision { write: Some(Write::create(revision.clone())), revision: Arc::new(revision), collision_count }
}

/// JSON as Go writes it, with HTML characters escaped. A StatefulSet's revision is named after this text.
fn go_json(value: &Value) -> String {
    let mut text = String::new();
    for character in value.to_string().chars() {
        match character {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => text.push_str(&format!("\\u{:04x}", u32::from(character))),
            character => text.push(character),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use schema::Shape;

    use super::*;

    /// A template as the API server returns it, with a field of a newer version whose keys are not sorted.
    const TEMPLATE: &str = r#"{"metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"name":"c","image":"db:1",
        "args":["a<b"],"resources":{"limits":{"cpu":"500m","memory":"1Gi"}}}],
        "securityContext":{},"future":{"z":1,"a":2}}}"#;

    fn owner<O: Revisioned>() -> O {
        let spec = format!(r#"{{"selector":{{"matchLabels":{{"app":"db"}}}},"template":{TEMPLATE}}}"#);
        O::from_slice(format!(r#"{{"metadata":{{"name":"db","namespace":"a","uid":"1"}},"spec":{spec}}}"#).as_bytes())
            .unwrap()
    }

    fn served_data() -> Value {
        let mut template: Value = serde_json::from_str(TEMPLATE).unwrap();
        template["$patch"] = "replace".into();
        json!({"spec": {"template": template}})
    }

    fn update_revision(owner: &impl Revisioned, view: &View) -> UpdateRevision {
        let Ok(Ok(history)) = History::claim(owner, view) else { panic!("nothing needs to be adopted") };
        history.update_revision(owner, view)
    }

    #[test]
    fn a_new_revision_holds_the_template_as_it_was_served() {
        let update = update_revision(&owner::<StatefulSet>(), &View::fixed());
        assert_eq!(update.revision.data.to_json(), served_data());
        assert_eq!(update.revision.name(), "db-7ffc65c6bd");
        assert_eq!(update.revision.label("controller.kubernetes.io/hash"), Some("7ffc65c6bd"));
    }

    #[test]
    fn one_sync_skips_a_limited_number_of_taken_names() {
        let set = owner::<StatefulSet>();
        for (taken, expected) in [(3, 3), (100, COLLISIONS_MAX)] {
            let view = (0..taken).fold(View::fixed(), |view, count| {
                let metadata = ObjectMeta::named("a", &format!("db-{}", set.hash(&served_data(), count)));
                view.with(ControllerRevision { metadata, ..Default::default() })
            });
            assert_eq!(update_revision(&set, &view).collision_count, expected);
        }
    }

    /// A document with every struct and list of the type, and no scalar.
    fn skeleton(shape: &Shape) -> Option<Value> {
        match shape {
            Shape::List(list) => Some(json!([skeleton(&list.items)?])),
            Shape::Struct(type_) => {
                let fields = type_.fields.iter().filter(|field| field.name != "managedFields");
                Some(fields.filter_map(|field| Some((field.name.to_string(), skeleton(&field.shape)?))).collect())
            }
            _ => None,
        }
    }

    /// A revision's name is a hash of its JSON, so no zero value may appear or vanish on the way through the types.
    #[test]
    fn templates_are_encoded_as_the_api_server_encodes_them() {
        let known: Vec<Value> = serde_json::from_str(include_str!("template/hashes.json")).unwrap();
        let type_ = schema::builtin("core/v1.PodTemplateSpec").unwrap();
        let all_structs = skeleton(&Shape::Struct(type_.clone()));
        for template in known.iter().map(|known| &known["template"]).chain(&all_structs) {
            let served: Value = serde_json::from_slice(&schema::encode_json(template, &type_)).unwrap();
            assert_eq!(PodTemplateSpec::from_json(&served).unwrap().to_json(), served);
        }
    }

    #[test]
    fn stored_revisions_match_their_owner() {
        let mut before_1_34 = served_data();
        before_1_34["spec"]["template"]["metadata"]["creationTimestamp"] = Value::Null;
        for data in [served_data().to_string(), go_json(&served_data()), go_json(&before_1_34)] {
            let set = owner::<DaemonSet>();
            let mut stored = ControllerRevision::from_slice(format!(r#"{{"data":{data}}}"#).as_bytes()).unwrap();
            stored.metadata = ObjectMeta {
                labels: set.spec.template.metadata.labels.clone(),
                owner_references: [set.controller_reference()].into(),
                ..ObjectMeta::named("a", "stored")
            };
            let update = update_revision(&set, &View::fixed().with(stored));
            assert!(update.write.is_none() && update.revision.name() == "stored", "{data}");
        }
    }
}
