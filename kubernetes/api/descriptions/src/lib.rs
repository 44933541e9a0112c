//! Upstream's descriptions of the built-in API fields, which `kubectl explain` shows.
//!
//! They are taken from the `k8s-openapi` crate at build time. They total a megabyte, so they stay compressed until
//! needed.

use std::collections::HashMap;

use flate2::read::DeflateDecoder;

/// The versions that stand in for a removed one, in order of preference.
const FALLBACK_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

pub struct Descriptions(HashMap<String, HashMap<String, String>>);

impl Descriptions {
    pub fn unpack() -> Descriptions {
        let compressed: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptions"));
        Descriptions(
            serde_json::from_reader(DeflateDecoder::new(compressed)).expect("the build script wrote the descriptions"),
        )
    }

    /// The description of a property, or of the schema itself if `property` is empty. `schema` is the OpenAPI name.
    ///
    /// A version that upstream has removed gets the descriptions of the same type in another version.
    pub fn of(&self, schema: &str, property: &str) -> Option<&str> {
        let properties = self.0.get(schema).or_else(|| self.of_other_version(schema))?;
        Some(properties.get(property)?.as_str())
    }

    fn of_other_version(&self, schema: &str) -> Option<&HashMap<String, String>> {
        let (package, name) = schema.rsplit_once('.')?;
        let (group, _) = package.rsplit_once('.')?;
        FALLBACK_VERSIONS.iter().find_map(|version| self.0.get(&format!("{group}.{version}.{name}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_of_every_served_kind_has_a_description() {
        let descriptions = Descriptions::unpack();
        let mut missing = Vec::new();
        for resource in schema::resources() {
            let of = &resource.schema;
            let properties = of.fields.iter().map(|field| field.name.as_ref()).chain([""]);
            missing.extend(
                properties
                    .filter(|name| descriptions.of(&of.openapi, name).is_none())
                    .map(|name| format!("{}: {name}", of.name)),
            );
        }
        // Upstream has no description for this field.
        assert_eq!(missing, ["certificates.k8s.io/v1.CertificateSigningRequest: metadata"]);
        let replicas = descriptions.of("io.k8s.api.apps.v1.DeploymentSpec", "replicas").unwrap();
        assert!(replicas.starts_with("Number of desired pods."), "{replicas}");
    }
}
