//! Upstream's descriptions of the built-in API fields, which `kubectl explain` shows.
//!
//! They are taken from the `k8s-openapi` crate at build time. They total a megabyte, so they stay compressed until
//! needed.

use std::collections::HashMap;

use flate2::read::DeflateDecoder;

pub struct Descriptions(HashMap<String, HashMap<String, String>>);

impl Descriptions {
    pub fn unpack() -> Descriptions {
        let compressed: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptions"));
        Descriptions(
            serde_json::from_reader(DeflateDecoder::new(compressed)).expect("the build script wrote the descriptions"),
        )
    }

    /// The description of a property, or of the schema itself if `property` is empty. `schema` is the OpenAPI name.
    pub fn of(&self, schema: &str, property: &str) -> Option<&str> {
        Some(self.0.get(schema)?.get(property)?.as_str())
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
