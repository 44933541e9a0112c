//! Which volume suits a claim (component-helpers' `storage/volume/pv_helpers.go`).

use std::sync::Arc;

use schema::{LabelSelector, Object, ObjectExt, Quantity};
use serde_json::Value;

use super::class;

pub fn quantity(value: &Value) -> Quantity {
    value.as_str().and_then(|text| text.parse().ok()).unwrap_or_default()
}

pub fn size(volume: &Object) -> Quantity {
    quantity(&volume["spec"]["capacity"]["storage"])
}

fn mode(object: &Object) -> &str {
    match object.text("/spec/volumeMode") {
        "" => "Filesystem",
        mode => mode,
    }
}

pub fn has_same_mode(volume: &Object, claim: &Object) -> bool {
    mode(volume) == mode(claim)
}

fn has_access(volume: &Object, claim: &Object) -> bool {
    let modes = volume.items("/spec/accessModes");
    claim.items("/spec/accessModes").iter().all(|wanted| modes.contains(wanted))
}

/// Whether the volume names this claim, be it from before the claim existed.
pub fn is_for(volume: &Object, claim: &Object) -> bool {
    let reference = &volume["spec"]["claimRef"];
    reference["name"] == claim.name()
        && reference["namespace"] == claim.namespace()
        && (reference.text("/uid").is_empty() || reference["uid"] == claim.uid())
}

/// Why a volume that a claim asks for by name will not do.
pub fn mismatch(volume: &Object, claim: &Object) -> Option<String> {
    let wanted = quantity(&claim["spec"]["resources"]["requests"]["storage"]);
    Some(match () {
        () if volume.is_deleted() => format!("the volume is marked for deletion {:?}", volume.name()),
        () if size(volume) < wanted => "requested PV is too small".into(),
        () if class::of(volume) != class::of(claim) => "storageClassName does not match".into(),
        () if !has_same_attributes(volume, claim) => "volumeAttributesClassName does not match".into(),
        () if !has_same_mode(volume, claim) => "incompatible volumeMode".into(),
        () if !has_access(volume, claim) => "incompatible accessMode".into(),
        () => return None,
    })
}

fn has_same_attributes(volume: &Object, claim: &Object) -> bool {
    volume.text("/spec/volumeAttributesClassName") == claim.text("/spec/volumeAttributesClassName")
}

/// The volume that names the claim, else the one with the fewest access modes to spare and then the smallest.
/// `only_named`: others are left to the scheduler.
pub fn best(claim: &Object, volumes: Vec<Arc<Object>>, only_named: bool) -> Option<Arc<Object>> {
    let wanted = quantity(&claim["spec"]["resources"]["requests"]["storage"]);
    let labels = &claim["spec"]["selector"];
    let selector = labels.is_object().then(|| LabelSelector::from_object(labels));
    let suits = |volume: &Arc<Object>| {
        size(volume) >= wanted
            && has_same_mode(volume, claim)
            && has_same_attributes(volume, claim)
            && has_access(volume, claim)
            && !volume.is_deleted()
    };
    let mut found: Vec<_> = volumes.into_iter().filter(suits).collect();
    if let Some(place) = found.iter().position(|volume| is_for(volume, claim)) {
        return Some(found.swap_remove(place));
    }
    found.retain(|volume| {
        let is_selected = match &selector {
            None => true,
            Some(selector) => selector.as_ref().is_ok_and(|selector| selector.matches(volume)),
        };
        !only_named
            && volume["spec"]["claimRef"].is_null()
            && volume["status"]["phase"] == "Available"
            && class::of(volume) == class::of(claim)
            && is_selected
    });
    found.into_iter().min_by(|one, other| {
        let modes = |volume: &Object| volume.items("/spec/accessModes").len();
        modes(one).cmp(&modes(other)).then_with(|| size(one).cmp(&size(other)))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn volume(name: &str, size: &str, modes: &[&str]) -> Arc<Object> {
        Arc::new(json!({
            "metadata": {"name": name},
            "spec": {"capacity": {"storage": size}, "accessModes": modes, "storageClassName": "a"},
            "status": {"phase": "Available"},
        }))
    }

    #[test]
    fn the_tightest_fit_wins_unless_one_names_the_claim() {
        let claim = json!({
            "metadata": {"name": "c", "namespace": "n", "uid": "1"},
            "spec": {
                "resources": {"requests": {"storage": "5Gi"}},
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": "a",
            },
        });
        let mut volumes = vec![
            volume("small", "1Gi", &["ReadWriteOnce"]),
            volume("large", "20Gi", &["ReadWriteOnce"]),
            volume("fit", "5Gi", &["ReadWriteOnce", "ReadOnlyMany"]),
            volume("other", "9Gi", &["ReadWriteOnce"]),
        ];
        let name = |volumes: &[Arc<Object>], only_named| {
            best(&claim, volumes.to_vec(), only_named).map(|volume| volume.name().to_owned())
        };
        assert_eq!(name(&volumes, false).as_deref(), Some("other"));
        assert_eq!(name(&volumes, true), None);
        let mut named = (*volumes[1]).clone();
        named["spec"]["claimRef"] = json!({"name": "c", "namespace": "n"});
        volumes[1] = Arc::new(named);
        assert_eq!(name(&volumes, true).as_deref(), Some("large"));
        assert_eq!(mismatch(&volumes[0], &claim).as_deref(), Some("requested PV is too small"));
    }
}
