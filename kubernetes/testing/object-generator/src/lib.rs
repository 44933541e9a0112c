//! Generates odd objects of every built-in kind for tests, and the requests that write them.
//!
//! A seed picks a small valid object and changes fields that the type tables name. A change is kept if validation still
//! accepts the object, so most objects reach storage and the controllers. Some seeds also stretch one field to a size
//! that the caller chooses, to compare the work for two sizes of the same object.
//!
//! | module | what it is |
//! |---|---|
//! | `bases` | the objects to start from |
//! | `slots` | the places in an object that can change |
//! | `values` | extreme and odd values for each shape |
//! | `stretch` | long lists, maps, strings and CEL expressions |
//! | `requests` | the kinds of write |
//!
//! Invariant: no generated object names a host or an address that exists. Those fields never change.

mod bases;
mod requests;
mod slots;
mod stretch;
mod values;

use rand::{Rng, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use schema::{Object, ObjectExt, ResourceInfo, Shape, Strictness, validate::Change};

pub use bases::{Base, bases};
pub use requests::{Request, collection};
use slots::Slot;
use stretch::Stretch;

/// How many changes are tried to find one that is valid.
const ATTEMPTS: usize = 12;

/// What all cases of a run share.
#[derive(Clone)]
pub struct Settings {
    pub namespace: String,
    pub image: String,
    /// The seeds take turns among these.
    pub bases: Vec<&'static Base>,
    /// Only what the role `edit` may do: no writes of a status. Also no finalizers, so the namespace can be deleted.
    pub is_tenant: bool,
}

/// The writes of one seed.
pub struct Case {
    pub resource: &'static ResourceInfo,
    /// What the first request creates.
    pub object: Object,
    /// The object's path.
    pub path: String,
    pub requests: Vec<Request>,
    /// The field whose size the caller has chosen.
    pub stretched: Option<String>,
}

impl Case {
    /// Only the stretched field depends on `size`: its number of items, keys or terms.
    pub fn new(settings: &Settings, seed: u64, size: usize) -> Self {
        let base = settings.bases[(seed % settings.bases.len() as u64) as usize];
        let resource = base.resource;
        let mut generator = Generator { rng: StdRng::seed_from_u64(seed), resource, is_tenant: settings.is_tenant };
        let (mut object, pod) = base.instantiate(settings, seed, &mut generator.rng);
        generator.mutate(&mut object, None);
        let mut later = generator.later_writes(&object);
        let stretch = if generator.rng.random_bool(0.5) { Stretch::choose(&mut generator, &object) } else { None };
        if let Some(stretch) = &stretch {
            // One in four grows by an update.
            if later.is_empty() || generator.rng.random_bool(0.75) {
                stretch.apply(&mut object, size);
            }
            later.iter_mut().for_each(|(_, object)| stretch.apply(object, size));
        }
        let collection = requests::collection(resource, &settings.namespace);
        let path = format!("{collection}/{}", object.name());
        let mut requests = vec![requests::create(&mut generator.rng, resource, &collection, &object)];
        requests.extend(pod.map(|pod| requests::create_pod(&pod)));
        for (subresource, changed) in later {
            requests.push(requests::update(&mut generator.rng, resource, &path, subresource, changed));
        }
        Self { resource, object, path, requests, stretched: stretch.map(|stretch| stretch.pointer) }
    }

    /// The object with its defaults, if it is valid.
    pub fn defaulted(&self) -> Option<Object> {
        let object = defaulted(&self.object, self.resource)?;
        (count_errors(self.resource, "", object.clone(), None) == 0).then_some(object)
    }
}

/// Validates as the API server does, which converts an autoscaler to `v2` first.
fn count_errors(mut resource: &ResourceInfo, subresource: &str, mut new: Object, mut old: Option<Object>) -> usize {
    if let Some(target) = schema::resource(resource.group, "v2", resource.plural).filter(|_| resource.version == "v1") {
        for object in std::iter::once(&mut new).chain(&mut old) {
            schema::convert(object, &target.api_version());
        }
        resource = target;
    }
    Change { resource, subresource, new: &new, old: old.as_ref() }.validate().len()
}

fn decoded(object: &Object, resource: &ResourceInfo) -> Option<Object> {
    let json = object.to_string();
    Some(schema::decode(json.as_bytes(), &resource.schema, schema::Encoding::Json, Strictness::Ignore).ok()?.object)
}

fn defaulted(object: &Object, resource: &ResourceInfo) -> Option<Object> {
    let mut object = decoded(object, resource)?;
    schema::defaults::apply(&mut object, &resource.schema, schema::time::Time::UNIX_EPOCH);
    Some(object)
}

struct Generator {
    rng: StdRng,
    resource: &'static ResourceInfo,
    is_tenant: bool,
}

impl Generator {
    /// The number of validation errors of a create, or of an update of `old` through a subresource. A base has a few
    /// until the server has added its own fields, so objects are compared by this number.
    fn errors(&self, object: &Object, old: Option<(&str, &Object)>) -> usize {
        let stored = |object| {
            let mut object = defaulted(object, self.resource)?;
            if old.is_some() {
                object["metadata"]["resourceVersion"] = "1".into();
            }
            Some(object)
        };
        let Some(new) = stored(object) else { return usize::MAX };
        let (subresource, old) = old.map_or(("", None), |(subresource, old)| (subresource, stored(old)));
        count_errors(self.resource, subresource, new, old)
    }

    fn slots(&mut self, object: &Object) -> Vec<Slot> {
        let mut slots = slots::of(object, &self.resource.schema);
        // Nothing would remove the finalizers of objects that controllers make from a template.
        slots.retain(|slot| {
            slot.field.name != "finalizers" || !self.is_tenant && slot.pointer == "/metadata/finalizers"
        });
        // Every kind has metadata, so they would get too large a share.
        if self.rng.random_bool(0.7) {
            slots.retain(|slot| !slot.pointer.contains("/metadata") || matches!(slot.field.shape, Shape::Map(_)));
        }
        slots
    }

    /// Makes a few changes. One object in twenty gets changes that validation has not seen.
    fn mutate(&mut self, object: &mut Object, old: Option<(&str, &Object)>) {
        let allowed = if self.rng.random_bool(0.05) { usize::MAX } else { self.errors(object, old) };
        let is_status = old.is_some_and(|(subresource, _)| subresource == "status");
        for _ in 0..self.rng.random_range(1..=4) {
            let mut slots = self.slots(object);
            slots.retain(|slot| slot.pointer.starts_with("/status") == is_status);
            // Most fields are strings and structs, so the rarer shapes get a share of their own.
            let is_preferred: fn(&Slot) -> bool = match self.rng.random_range(0..5) {
                0 | 1 => |slot| slot.is_set && values::is_number(&slot.field.shape),
                2 => |slot| values::is_number(&slot.field.shape),
                3 => |slot| matches!(slot.field.shape, Shape::Map(_) | Shape::Any),
                _ => |_| true,
            };
            if slots.iter().any(is_preferred) {
                slots.retain(is_preferred);
            }
            for _ in 0..ATTEMPTS {
                let Some(slot) = slots.choose(&mut self.rng) else { return };
                let mut changed = object.clone();
                slots::set(&mut changed, &slot.pointer, values::of_field(&mut self.rng, slot.field, 0));
                if self.errors(&changed, old) <= allowed {
                    *object = changed;
                    break;
                }
            }
        }
    }

    /// The subresource and the object of each write after the create.
    fn later_writes(&mut self, created: &Object) -> Vec<(&'static str, Object)> {
        let resource = self.resource;
        let offered = ["status", "scale"].into_iter().filter(|name| resource.subresource(name).is_some());
        let mut subresources: Vec<_> = offered.filter(|name| *name != "status" || !self.is_tenant).collect();
        subresources.extend(resource.stored.as_ref().map(|_| ""));
        let write = |subresource| {
            let mut changed = created.clone();
            if subresource == "status" && changed["status"].is_null() {
                changed["status"] = serde_json::json!({});
            }
            if subresource != "scale" {
                self.mutate(&mut changed, Some((subresource, created)));
            }
            (subresource, changed)
        };
        subresources.into_iter().rev().map(write).collect()
    }
}
