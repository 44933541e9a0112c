//! The HorizontalPodAutoscaler strategy. `autoscaling/v1` holds parts of the spec and of the status in annotations, so
//! these are protected like the fields that they stand for.

use schema::{Cause, Object, ObjectExt};

use crate::{api::paths, config::Config};

const SPEC_ANNOTATIONS: [&str; 2] = [
    "metadata.annotations.autoscaling!alpha!kubernetes!io/metrics",
    "metadata.annotations.autoscaling!alpha!kubernetes!io/behavior",
];
const STATUS_ANNOTATIONS: [&str; 2] = [
    "metadata.annotations.autoscaling!alpha!kubernetes!io/current-metrics",
    "metadata.annotations.autoscaling!alpha!kubernetes!io/conditions",
];

fn has_generations(config: &Config) -> bool {
    config.feature("HPAGeneration") != Some(false)
}

pub fn create(config: &Config, autoscaler: &mut Object) {
    for path in STATUS_ANNOTATIONS {
        paths::remove(autoscaler, path);
    }
    if has_generations(config) {
        paths::put(autoscaler, "metadata.generation", 1.into());
    }
}

pub fn update(config: &Config, subresource: &str, old: &Object, new: &mut Object) {
    let protected = if subresource == "status" { SPEC_ANNOTATIONS } else { STATUS_ANNOTATIONS };
    for path in protected {
        paths::copy(old, new, path);
    }
    let mut spec_paths = SPEC_ANNOTATIONS.into_iter().chain(["spec"]);
    if has_generations(config) && spec_paths.any(|path| paths::at(old, path) != paths::at(new, path)) {
        let next = old.int("/metadata/generation").unwrap_or(0).saturating_add(1);
        paths::put(new, "metadata.generation", next.into());
    }
}

/// Raises the lower bound of `minReplicas` to 1, unless it already is 0. This applies without `HPAScaleToZero`.
pub fn require_one_replica(new: &Object, old: Option<&Object>, faults: &mut Vec<Cause>) {
    const FIELD: &str = "spec.minReplicas";
    let minimum = |autoscaler: &Object| autoscaler.int("/spec/minReplicas");
    let Some(given) = minimum(new).filter(|given| *given < 1 && old.and_then(minimum) != Some(0)) else { return };
    faults.retain(|fault| fault.field != FIELD);
    let first_of_spec = faults.iter().position(|fault| fault.field.starts_with("spec")).unwrap_or(faults.len());
    let message = format!("Invalid value: {given}: must be greater than or equal to 1");
    faults.insert(first_of_spec, Cause { reason: "FieldValueInvalid", field: FIELD.to_owned(), message });
}
