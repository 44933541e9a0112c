//! The rules for webhook configurations, admission policies and bindings that depend on feature gates.

use schema::{Object, ObjectExt};

use crate::{
    admission::{
        manifests::{self, STATIC_SUFFIX},
        reviews,
    },
    registry::WriteContext,
};

fn reserved() -> String {
    format!(
        "names ending with {STATIC_SUFFIX:?} are reserved for static manifest-based configurations and cannot be \
         managed via the API"
    )
}

/// Refuses a new object with the name of a static one. One that exists already can still be changed and deleted.
pub fn reserved_name(call: &WriteContext<'_>, new: &Object, old: Option<&Object>) -> Option<schema::Cause> {
    let is_refused = old.is_none() && call.registry.config.has_feature(manifests::GATE);
    (is_refused && new.name().ends_with(STATIC_SUFFIX)).then(|| schema::Cause {
        reason: "FieldValueInvalid",
        field: "metadata.name".to_owned(),
        message: format!("Invalid value: {:?}: {}", new.name(), reserved()),
    })
}

/// Adds the warnings for a valid object.
pub fn warn(call: &WriteContext<'_>, new: &Object) {
    if new.name().ends_with(STATIC_SUFFIX) {
        call.notes.warn(format!("metadata.name: {}", reserved()));
    }
    if call.registry.config.has_feature(reviews::GATE) {
        reviews::warnings(new).into_iter().for_each(|warning| call.notes.warn(warning));
    }
}
