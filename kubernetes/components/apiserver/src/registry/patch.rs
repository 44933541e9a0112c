//! PATCH requests, including server-side apply, and the tracking of managed fields.

use bytes::Bytes;
use schema::{
    Encoding, Object, ObjectExt, Strictness, TypeRef,
    apply::{self, ApplyError},
    codec::{self, decode_untyped, joined},
    patch::{PatchError, apply_json_patch, apply_merge_patch, apply_strategic_patch, unknown_patch_fields},
    time,
};
use serde_json::{Map, Value, json};

use super::{WriteContext, sent};
use crate::{
    api::{Cause, Status, paths},
    catalog::{Resource, custom},
};

/// A decoded patch.
#[derive(Debug, Clone)]
pub enum Patch {
    Json(Value),
    Merge(Value),
    Strategic(Value),
    /// Server-side apply.
    Apply(Value),
}

const JSON: &str = "application/json-patch+json";
const MERGE: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
pub const APPLY: &str = "application/apply-patch+yaml";
const ALWAYS_DECODED: [&str; 3] = ["kind", "apiVersion", "metadata"];

/// The patch media types that a resource accepts.
pub fn accepted(resource: &Resource) -> &'static [&'static str] {
    if resource.built_in.is_some() { &[JSON, MERGE, STRATEGIC, APPLY] } else { &[JSON, MERGE, APPLY] }
}

impl Patch {
    pub fn read(call: &WriteContext<'_>, kind: &str, body: &[u8]) -> Result<Patch, Status> {
        let bad_request = |error: &dyn std::fmt::Display| Status::bad_request(format!("error decoding patch: {error}"));
        let encoding = if kind == APPLY { Encoding::Yaml } else { Encoding::Json };
        if kind == JSON {
            // serde_json only supplies the message for a patch that does not parse.
            let patch = codec::parse_json(body).map_or_else(|| serde_json::from_slice(body), Ok);
            return Ok(Patch::Json(patch.map_err(|error| bad_request(&error))?));
        }
        // Duplicate fields are reported later, together with unknown fields.
        let validation = call.options.field_validation;
        let decoded = decode_untyped(body, encoding, validation.collecting()).map_err(|error| {
            if kind == APPLY {
                Status::bad_request(format!("error decoding YAML: {error}"))
            } else {
                bad_request(&error)
            }
        })?;
        match validation {
            Strictness::Strict if kind == APPLY && !decoded.warnings.is_empty() => {
                let why = joined(&decoded.warnings);
                return Err(Status::bad_request(format!(
                    "error strict decoding YAML: error converting YAML to JSON: {why}"
                )));
            }
            // The scale subresource has no later step that would report them.
            Strictness::Strict if call.subresource == "scale" && !decoded.warnings.is_empty() => {
                return Err(bad_request(&format!("strict decoding error: {}", joined(&decoded.warnings))));
            }
            Strictness::Strict => *call.notes.duplicate_fields.lock() = decoded.warnings,
            _ => decoded.warnings.into_iter().for_each(|warning| call.notes.warn(warning)),
        }
        Ok(match kind {
            APPLY => Patch::Apply(decoded.object),
            STRATEGIC => Patch::Strategic(decoded.object),
            _ => Patch::Merge(decoded.object),
        })
    }

    /// The top-level fields of a patch that certainly reads and changes no others, and not `managedFields` either.
    fn scope(&self) -> Option<&Map<String, Value>> {
        let (Patch::Merge(patch) | Patch::Strategic(patch)) = self else { return None };
        // A directive starts with `$`. One such as `$setElementOrder/managedFields` has the field's name at its end.
        let is_plain = patch.as_object()?.keys().all(|name| !name.starts_with('$'))
            && patch.map("/metadata").into_iter().flatten().all(|(name, _)| !name.ends_with("managedFields"));
        patch.as_object().filter(|_| is_plain)
    }

    /// Whether the patch has a `copy` operation, with which a few bytes can make a huge object.
    pub fn copies(&self) -> bool {
        matches!(self, Patch::Json(operations) if operations.items("").iter().any(|one| one["op"] == "copy"))
    }

    /// The error for a `result` that cannot be decoded. As in upstream, a strategic patch is quoted instead of its
    /// result, so a mistake in `kubectl patch` or `kubectl apply` does not print a Secret's other keys.
    pub(crate) fn invalid(&self, result: &[u8], why: &str) -> Status {
        let quoted = match self {
            Patch::Strategic(patch) => patch.to_string(),
            _ => String::from_utf8_lossy(result).into_owned(),
        };
        Status::invalid("", "", "", &[Cause::invalid("patch", quoted, why)])
    }

    /// Applies the patch to an object in the resource's version.
    pub fn apply(&self, object: &mut Object, of: &schema::Type) -> Result<(), Status> {
        let done = match self {
            Patch::Json(patch) => apply_json_patch(object, patch),
            Patch::Merge(patch) | Patch::Apply(patch) => apply_merge_patch(object, patch.clone()),
            Patch::Strategic(patch) => apply_strategic_patch(object, patch.clone(), of),
        };
        done.map_err(|error: PatchError| {
            let (code, reason) = error.status();
            let mut status = Status::new(code, reason, error.to_string());
            if matches!(error, PatchError::DoesNotApply { .. }) {
                status.details = json!({});
            }
            status
        })
    }
}

impl WriteContext<'_> {
    /// Returns the patched object with updated `managedFields`. `old` is `None` if the object does not exist.
    pub fn patched(&self, patch: &Patch, old: Option<&Object>) -> Result<Object, Status> {
        let of = &self.resource.schema;
        if let Patch::Apply(wanted) = patch {
            let mut object = self.with_field_manager(|write| {
                apply::apply(write, old, wanted, self.options.force == Some(true))
                    .map_err(|error| apply_error_status(&error))
            })?;
            if self.resource.built_in.is_some() {
                object = self.decode_applied(&object)?;
            } else {
                // As in upstream, the rest is pruned only when it is stored.
                schema::custom::coerce_metadata(&mut object).map_err(|error| Status::bad_request(error.to_string()))?;
            }
            self.complete(&mut object);
            return Ok(object);
        }
        let old = old.ok_or_else(|| self.not_found())?;
        let applied_to = |mut object: Object| {
            patch.apply(&mut object, of)?;
            self.decode_patched(patch, object)
        };
        // Most patches change only the status, and `record` takes the old `managedFields` if they are missing. Errors
        // may quote the whole object, so a failure is repeated with it.
        let slim = patch.scope().and_then(|scope| {
            // Pruning and defaulting of a custom resource need the whole object.
            let is_affected = |name: &str| {
                self.resource.built_in.is_none() || ALWAYS_DECODED.contains(&name) || scope.contains_key(name)
            };
            let mut object = applied_to(without_managed_fields(old, is_affected)).ok()?;
            let others = old.as_object()?.iter().filter(|(name, _)| !is_affected(name));
            object.as_object_mut()?.extend(others.map(|(name, value)| (name.clone(), value.clone())));
            Some(object)
        });
        let mut object = slim.map_or_else(|| applied_to(old.clone()), Ok)?;
        self.complete(&mut object);
        self.record(Some(old), &mut object);
        Ok(object)
    }

    /// Decodes an applied object by its schema, to normalize the quantities, times and bytes that the client sent.
    fn decode_applied(&self, merged: &Object) -> Result<Object, Status> {
        let text = serde_json::to_vec(merged).expect("a JSON value can be written to memory");
        let read = codec::decode(&text, &self.resource.schema, Encoding::Json, Strictness::Ignore);
        read.map(|read| read.object).map_err(|error| {
            let Resource { group, version, kind, .. } = &**self.resource;
            let of = format!("{group}/{version}, Kind={kind}");
            let place = format!("{}/{}", merged.namespace(), merged.name());
            let why = format!("to proper version: unable to convert unstructured object to {of}: {error}");
            Status::new(500, "", format!("failed to convert new object ({place}; {of}) {why}"))
        })
    }

    /// Decodes a patched object like a request body, because a patch can produce arbitrary JSON.
    fn decode_patched(&self, patch: &Patch, object: Object) -> Result<Object, Status> {
        let validation = self.options.field_validation;
        let mut strict_errors = match patch {
            Patch::Json(patch) if validation != Strictness::Ignore => unknown_patch_fields(patch),
            _ => self.notes.duplicate_fields.lock().clone(),
        };
        let text = Bytes::from(serde_json::to_vec(&object).expect("a JSON value can be written to memory"));
        *self.notes.body.lock() = text.clone();
        let invalid = |why: &str| patch.invalid(&text, why);
        let mut object = object;
        if self.resource.built_in.is_some() {
            let decoded = codec::decode(&text, &self.resource.schema, Encoding::Json, validation.collecting())
                .map_err(|error| invalid(&error.to_string()))?;
            strict_errors.extend(decoded.warnings);
            object = decoded.object;
        } else {
            let unknown = custom::fit(&mut object, self.resource).map_err(|why| invalid(&why))?;
            strict_errors.extend(unknown.into_iter().filter(|_| validation != Strictness::Ignore));
        }
        if validation == Strictness::Strict && !strict_errors.is_empty() {
            return Err(invalid(&format!("strict decoding error: {}", strict_errors.join(", "))));
        }
        strict_errors.into_iter().for_each(|error| self.notes.warn(error));
        Ok(object)
    }

    /// Records the update in `managedFields`.
    pub fn record(&self, old: Option<&Object>, new: &mut Object) {
        let body = self.notes.body.lock().clone();
        let has_empty_list = memchr::memmem::find(&body, b"[]").is_some();
        let Some(body) = has_empty_list.then(|| codec::parse_json(&body)).flatten() else {
            return self.with_field_manager(|write| apply::record(write, old, new));
        };
        let mut as_sent = new.clone();
        sent::restore(&body, &mut as_sent, &self.resource.schema, |field| field.is_shown);
        if body["metadata"]["managedFields"] == json!([]) {
            paths::copy(&body, &mut as_sent, "metadata.managedFields");
        }
        self.with_field_manager(|write| apply::record(write, old, &mut as_sent));
        paths::copy(&as_sent, new, "metadata.managedFields");
    }

    fn with_field_manager<T>(&self, done: impl FnOnce(&apply::Write<'_>) -> T) -> T {
        let resource = self.resource;
        let api_version = resource.api_version();
        let kept = match resource.subresource(self.subresource) {
            Some(subresource) => &subresource.keeps,
            None => &resource.resets,
        };
        let resets: Vec<&str> = kept.iter().map(AsRef::as_ref).collect();
        let catalog = self.registry.catalog();
        let convert = |object: &Object, wanted: &str| {
            if wanted == api_version && object.get("apiVersion").is_none_or(|own| own == wanted) {
                return Some((object.clone(), TypeRef::clone(&resource.schema)));
            }
            let (group, version) = wanted.split_once('/').unwrap_or(("", wanted));
            let other = catalog.find(group, version, &resource.plural)?;
            let mut object = object.clone();
            match &other.custom {
                None => schema::convert(&mut object, wanted),
                Some(custom) if custom.conversion.is_some() && object.get("kind").is_some() => {
                    object = self.notes.conversions.lock().get(&object, wanted)?;
                }
                Some(_) => object["apiVersion"] = wanted.into(),
            }
            Some((object, TypeRef::clone(&other.schema)))
        };
        done(&apply::Write {
            schema: &resource.schema,
            api_version: &api_version,
            kind: &resource.kind,
            subresource: self.subresource,
            manager: &self.options.field_manager,
            resets: &resets,
            now: &time::format(time::now()),
            convert: &convert,
        })
    }
}

/// Copies the metadata without `managedFields`, and the other top-level fields that `is_wanted` accepts.
fn without_managed_fields(object: &Object, is_wanted: impl Fn(&str) -> bool) -> Object {
    let only = |of: &Value, is_kept: &dyn Fn(&str) -> bool| -> Value {
        let fields = of.as_object().into_iter().flatten().filter(|(name, _)| is_kept(name));
        Value::Object(fields.map(|(name, value)| (name.clone(), value.clone())).collect())
    };
    let mut copy = only(object, &|name| name != "metadata" && is_wanted(name));
    copy["metadata"] = only(&object["metadata"], &|name| name != "managedFields");
    copy
}

fn apply_error_status(error: &ApplyError) -> Status {
    match error {
        ApplyError::NotUnderstood(why) => Status::bad_request(why.as_str()),
        ApplyError::Conflicts(conflicts) => {
            let status = Status::new(409, "Conflict", error.to_string());
            conflicts
                .iter()
                .map(schema::apply::Conflict::cause)
                .fold(status, |status, cause| status.cause(cause.reason, &cause.field, &cause.message))
        }
        ApplyError::Failed(why) => Status::new(500, "", why.as_str()),
    }
}
