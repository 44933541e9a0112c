//! Changes that a client describes by a patch.

use bytes::Bytes;
use schema::{
    Encoding, Object, ObjectExt, Strictness,
    apply::{self, ApplyError},
    codec::{self, decode_untyped, joined},
    patch::{PatchError, apply_json_patch, apply_merge_patch, apply_strategic_patch, unknown_patch_fields},
    time,
};
use serde_json::{Value, json};

use super::{Call, metadata, sent};
use crate::{Cause, Status, catalog::Resource, custom};

/// A patch as it was sent.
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

/// The kinds of patch that a resource takes.
pub fn accepted(resource: &Resource) -> &'static [&'static str] {
    if resource.built_in.is_some() { &[JSON, MERGE, STRATEGIC, APPLY] } else { &[JSON, MERGE, APPLY] }
}

impl Patch {
    pub fn read(call: &Call<'_>, kind: &str, body: &[u8]) -> Result<Patch, Status> {
        let refused = |error: &dyn std::fmt::Display| Status::bad_request(format!("error decoding patch: {error}"));
        let encoding = if kind == APPLY { Encoding::Yaml } else { Encoding::Json };
        if kind == JSON {
            let patch: Value = serde_json::from_slice(body).map_err(|error| refused(&error))?;
            return Ok(Patch::Json(patch));
        }
        // Doubled fields are told together with unknown ones.
        let checks = call.options.field_validation;
        let decoded = decode_untyped(body, encoding, checks.collecting()).map_err(|error| {
            if kind == APPLY { Status::bad_request(format!("error decoding YAML: {error}")) } else { refused(&error) }
        })?;
        match checks {
            Strictness::Strict if kind == APPLY && !decoded.warnings.is_empty() => {
                let why = joined(&decoded.warnings);
                return Err(Status::bad_request(format!(
                    "error strict decoding YAML: error converting YAML to JSON: {why}"
                )));
            }
            // A scale has no later step that would tell of them.
            Strictness::Strict if call.subresource == "scale" && !decoded.warnings.is_empty() => {
                return Err(refused(&format!("strict decoding error: {}", joined(&decoded.warnings))));
            }
            Strictness::Strict => *call.notes.doubled.lock() = decoded.warnings,
            _ => decoded.warnings.into_iter().for_each(|warning| call.notes.warn(warning)),
        }
        Ok(match kind {
            APPLY => Patch::Apply(decoded.object),
            STRATEGIC => Patch::Strategic(decoded.object),
            _ => Patch::Merge(decoded.object),
        })
    }

    /// What the patch makes of an object in the resource's version.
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

impl Call<'_> {
    /// The object after the patch, with its owners recorded. `old` is `None` where nothing is there.
    pub fn patched(&self, patch: &Patch, old: Option<&Object>) -> Result<Object, Status> {
        let of = &self.resource.schema;
        if let Patch::Apply(wanted) = patch {
            let mut object = self.owning(|write| {
                apply::apply(write, old, wanted, self.options.force == Some(true)).map_err(|error| refusal(&error))
            })?;
            if self.resource.built_in.is_some() {
                object = self.typed(&object)?;
            } else {
                // What is unknown was refused already.
                custom::fit(&mut object, self.resource).map_err(Status::bad_request)?;
            }
            self.resource.complete(&mut object);
            return Ok(object);
        }
        let old = old.ok_or_else(|| self.not_found())?;
        let mut object = old.clone();
        patch.apply(&mut object, of)?;
        let mut object = self.checked(patch, object)?;
        self.resource.complete(&mut object);
        self.record(Some(old), &mut object);
        Ok(object)
    }

    /// What was merged has values as the client wrote them: amounts, times and bytes are still to be read.
    fn typed(&self, merged: &Object) -> Result<Object, Status> {
        let read =
            codec::decode(merged.to_string().as_bytes(), &self.resource.schema, Encoding::Json, Strictness::Ignore);
        read.map(|read| read.object).map_err(|error| {
            let Resource { group, version, kind, .. } = &**self.resource;
            let (of, place) =
                (format!("{group}/{version}, Kind={kind}"), format!("{}/{}", merged.namespace(), merged.name()));
            let why = format!("to proper version: unable to convert unstructured object to {of}: {error}");
            Status::new(500, "", format!("failed to convert new object ({place}; {of}) {why}"))
        })
    }

    /// Reads what a patch has made like any body: it may hold anything.
    fn checked(&self, patch: &Patch, object: Object) -> Result<Object, Status> {
        let checks = self.options.field_validation;
        let mut complaints = match patch {
            Patch::Json(patch) if checks != Strictness::Ignore => unknown_patch_fields(patch),
            _ => self.notes.doubled.lock().clone(),
        };
        let text = Bytes::from(object.to_string());
        *self.notes.body.lock() = text.clone();
        let invalid =
            |why: &str| Status::invalid("", "", "", &[Cause::invalid("patch", &*String::from_utf8_lossy(&text), why)]);
        let mut object = object;
        if self.resource.built_in.is_some() {
            let decoded = codec::decode(&text, &self.resource.schema, Encoding::Json, checks.collecting())
                .map_err(|error| invalid(&error.to_string()))?;
            complaints.extend(decoded.warnings);
            object = decoded.object;
        } else {
            let unknown = custom::fit(&mut object, self.resource).map_err(|why| invalid(&why))?;
            complaints.extend(unknown.into_iter().filter(|_| checks != Strictness::Ignore));
        }
        if checks == Strictness::Strict && !complaints.is_empty() {
            return Err(invalid(&format!("strict decoding error: {}", complaints.join(", "))));
        }
        complaints.into_iter().for_each(|complaint| self.notes.warn(complaint));
        Ok(object)
    }

    /// Records who has changed what.
    pub fn record(&self, old: Option<&Object>, new: &mut Object) {
        let body = self.notes.body.lock().clone();
        let has_empty_list = body.windows(2).any(|pair| pair == b"[]");
        let Some(body) = has_empty_list.then(|| serde_json::from_slice::<Value>(&body).ok()).flatten() else {
            return self.owning(|write| apply::record(write, old, new));
        };
        let mut as_sent = new.clone();
        sent::restore(&body, &mut as_sent, &self.resource.schema, |field| field.is_shown);
        if body["metadata"]["managedFields"] == json!([]) {
            metadata::copy(&body, &mut as_sent, "metadata.managedFields");
        }
        self.owning(|write| apply::record(write, old, &mut as_sent));
        metadata::copy(&as_sent, new, "metadata.managedFields");
    }

    fn owning<T>(&self, done: impl FnOnce(&apply::Write<'_>) -> T) -> T {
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
                return Some((object.clone(), resource.schema.clone()));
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
            Some((object, other.schema.clone()))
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

fn refusal(error: &ApplyError) -> Status {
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
