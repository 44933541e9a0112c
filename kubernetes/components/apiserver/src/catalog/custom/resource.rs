//! Builds the catalog's resource for each version of a CRD, so that it is served like a built-in one.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use cel_rules::CustomRules;
use schema::{Deletion, Generation, Object, ObjectExt, table::Table, types::Text, validate::CustomType};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio_util::sync::CancellationToken;

use super::{Conversion, Definition, Schemas};
use crate::{
    catalog::{Lazy, Resource, Stored, Subresource, api_version, head, priority},
    loopback::View,
};

/// The parts of a resource that are specific to custom resources.
#[derive(Debug)]
pub struct Custom {
    pub definition: Arc<Definition>,
    pub schemas: Arc<Schemas>,
    /// Cancelled when the CRD is deleted, or its spec or accepted names change.
    pub retired: CancellationToken,
    /// The OpenAPI schema validation, without CEL rules.
    pub checks: Arc<Lazy<CustomType>>,
    /// The CEL rules (`x-kubernetes-validations`), if there are any.
    pub rules: Arc<Lazy<Option<CustomRules>>>,
    /// Whether all objects were stored with the current schema, and so need no pruning or defaulting on read.
    pub is_stored_as_served: bool,
    /// Built from `additionalPrinterColumns`.
    pub table: Table,
    /// The field paths of the `scale` subresource, if it is enabled.
    pub scale: Option<Scale>,
    /// Whether the CRD is terminating.
    pub is_terminating: bool,
    /// Set if the CRD uses a conversion webhook.
    pub conversion: Option<Arc<Conversion>>,
}

/// The field paths of the `scale` subresource, without a leading dot: `spec.replicas`.
#[derive(Debug, Clone, Default)]
pub struct Scale {
    pub spec: String,
    pub status: String,
    pub selector: String,
}

const VERBS: [&str; 8] = ["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"];
const SUBRESOURCE_VERBS: [&str; 3] = ["get", "patch", "update"];

fn texts(list: &[Value]) -> Vec<Text> {
    list.iter().filter_map(Value::as_str).map(|text| Text::Owned(text.to_owned())).collect()
}

fn path(text: &str) -> String {
    text.trim_start_matches('.').to_owned()
}

/// Returns the resources of all served versions. `prefix` is the storage key prefix, such as `/registry`.
pub fn resources(
    definition: &Arc<Definition>,
    prefix: &str,
    view: &Arc<dyn View>,
    retired: &CancellationToken,
) -> Vec<Arc<Resource>> {
    let schemas = Arc::new(Schemas::new(definition));
    let served = definition.outline.items("/spec/versions").iter().filter(|version| version["served"] == true);
    served.filter_map(|version| resource(definition, version, &schemas, prefix, view, retired)).map(Arc::new).collect()
}

/// Returns the resource of the storage version, served or not.
pub fn stored(definition: &Arc<Definition>, prefix: &str, view: &Arc<dyn View>) -> Option<Arc<Resource>> {
    let version = definition.outline.items("/spec/versions").iter().find(|version| version["storage"] == true)?;
    let schemas = Arc::new(Schemas::new(definition));
    resource(definition, version, &schemas, prefix, view, &CancellationToken::new()).map(Arc::new)
}

/// Returns the name of the storage version.
pub fn stored_version(definition: &Object) -> Option<&str> {
    let stored = definition.items("/spec/versions").iter().find(|version| version["storage"] == true);
    stored.map(|version| version.text("/name"))
}

fn resource(
    source: &Arc<Definition>,
    version: &Value,
    schemas: &Arc<Schemas>,
    prefix: &str,
    view: &Arc<dyn View>,
    retired: &CancellationToken,
) -> Option<Resource> {
    let definition = &source.outline;
    let stored = stored_version(definition)?;
    let names = &definition["status"]["acceptedNames"];
    let group = definition.text("/spec/group");
    let name = version.text("/name");
    let plural = names.text("/plural");
    let kind = names.text("/kind");
    // The storage keys must not collide with those of a built-in resource, such as CRDs or APIServices.
    let keys = format!("{group}/{plural}/");
    if schema::resources().iter().filter_map(|info| info.stored.as_ref()).any(|built_in| built_in.prefix == keys) {
        return None;
    }
    let owned = |text: &str| Text::Owned(text.to_owned());
    let has_status = version["subresources"]["status"].is_object();
    let scale = version["subresources"]["scale"].as_object().map(|_| {
        let scale = &version["subresources"]["scale"];
        Scale {
            spec: path(scale.text("/specReplicasPath")),
            status: path(scale.text("/statusReplicasPath")),
            selector: path(scale.text("/labelSelectorPath")),
        }
    });
    let part = |part: &str, group: &str, version: &str, kind: &str, keeps: &[&'static str]| Subresource {
        name: owned(part),
        group: owned(group),
        version: owned(version),
        kind: owned(kind),
        verbs: SUBRESOURCE_VERBS.map(Text::Borrowed).to_vec(),
        keeps: keeps.iter().map(|&path| Text::Borrowed(path)).collect(),
    };
    let mut subresources = Vec::new();
    if has_status {
        subresources.push(part("status", group, name, kind, &["metadata", "spec"]));
    }
    if scale.is_some() {
        subresources.push(part("scale", "autoscaling", "v1", "Scale", &[]));
    }
    let of = schemas.lazy(&api_version(group, name))?.clone();
    let checks = source.lazy({
        let name = name.to_owned();
        let of = of.clone();
        move |definition| CustomType::of_type(definition, &name, &of).expect("the CRD has the versions of its outline")
    });
    let rules = Lazy::new(source.json_bytes(), {
        let checks = checks.clone();
        move || CustomRules::new(checks.rules())
    });
    let conversion = Conversion::new(definition, name, stored, schemas, view);
    // With a conversion webhook, the storage layer converts the object.
    let written = if conversion.is_some() { name } else { stored };
    // A new object is stored without a status, and gets the default status when it is read.
    let is_stored_as_served = definition.int("/metadata/generation") == Some(1)
        && definition.items("/spec/versions").len() == 1
        && !source.has_status_default;
    let selectable = version.items("/selectableFields").iter().map(|field| owned(&path(field.text("/jsonPath"))));
    Some(Resource {
        group: owned(group),
        version: owned(name),
        plural: owned(plural),
        singular: owned(names.text("/singular")),
        kind: owned(kind),
        list_kind: owned(names.text("/listKind")),
        namespaced: definition.text("/spec/scope") == "Namespaced",
        short_names: texts(names.items("/shortNames")),
        categories: texts(names.items("/categories")),
        verbs: VERBS.map(Text::Borrowed).to_vec(),
        subresources,
        schema: of.clone(),
        stored: Some(Stored {
            api_version: owned(&api_version(group, written)),
            schema: of,
            prefix: format!("{prefix}/{keys}").into(),
        }),
        creates_on_update: false,
        unconditional_update: false,
        generation: Generation::Kept { first: 1, fields: vec!["*"] },
        deletion: Deletion::AtOnce,
        delete_returns_object: false,
        propagation: Text::Borrowed("Background"),
        field_selectors: selectable.collect(),
        resets: if has_status { vec![Text::Borrowed("status")] } else { Vec::new() },
        storage_hash: BASE64_STANDARD.encode(&Sha256::digest(format!("{group}/{stored}/{kind}"))[..8]).into(),
        deprecation: deprecation(definition, version).into(),
        built_in: None,
        custom: Some(Custom {
            rules,
            checks,
            is_stored_as_served,
            schemas: schemas.clone(),
            retired: retired.clone(),
            definition: source.clone(),
            // CRD validation has already rejected invalid JSONPaths.
            table: Table::custom(version.items("/additionalPrinterColumns"))
                .or_else(|_| Table::custom(&[]))
                .expect("a table without columns of its own has no paths"),
            scale,
            is_terminating: definition.is_deleted(),
            conversion,
        }),
        head: head(kind, &api_version(group, name)),
    })
}

/// Returns the warning for a deprecated version, or an empty string.
fn deprecation(definition: &Object, version: &Value) -> String {
    if version["deprecated"] != true {
        return String::new();
    }
    if let Some(text) = version["deprecationWarning"].as_str() {
        return text.to_owned();
    }
    let group = definition.text("/spec/group");
    let kind = definition.text("/spec/names/kind");
    let name = version.text("/name");
    let newer = definition
        .items("/spec/versions")
        .iter()
        .filter(|other| other["served"] == true && other["deprecated"] != true)
        .map(|other| other.text("/name"))
        .filter(|other| priority(other) > priority(name))
        .max_by_key(|other| priority(other));
    let instead = newer.map(|newer| format!("; use {group}/{newer} {kind}")).unwrap_or_default();
    format!("{group}/{name} {kind} is deprecated{instead}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::FakeView;

    #[test]
    fn a_version_is_compiled_at_first_use() {
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-validations": [{"rule": "true"}],
            "properties": {"size": {"type": "integer", "default": 3}}}});
        let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema});
        let definition = Definition::new(&json!({"metadata": {"annotations": {"applied": schema.to_string()}},
            "spec": {"group": "example.com", "versions": [version("v1"), version("v2")]},
            "status": {"acceptedNames": {"plural": "boats", "kind": "Boat"}}}));
        assert!(!definition.outline.to_string().contains("size"));
        let view: Arc<dyn View> = FakeView::new();
        let served = resources(&definition, "/registry", &view, &CancellationToken::new());
        let compiled = |at: usize| {
            let custom = served[at].custom.as_ref().unwrap();
            [served[at].schema.is_compiled(), custom.checks.is_compiled(), custom.rules.is_compiled()]
        };
        assert_eq!([compiled(0), compiled(1)], [[false; 3]; 2]);
        let mut object = json!({});
        served[1].complete(&mut object);
        assert_eq!(object, json!({"size": 3}));
        assert!(served[1].custom.as_ref().unwrap().rules.is_some());
        assert_eq!([compiled(0), compiled(1)], [[false; 3], [true; 3]]);
    }

    #[test]
    fn the_deprecation_warning_names_the_newest_served_version() {
        let definition = json!({"spec": {"group": "example.com", "names": {"kind": "Boat"}, "versions": [
            {"name": "v1beta1", "served": true, "deprecated": true},
            {"name": "v1", "served": true},
            {"name": "v2", "served": false},
            {"name": "v1alpha1", "deprecated": true, "deprecationWarning": "no more"},
        ]}});
        let warning = |at: usize| deprecation(&definition, &definition["spec"]["versions"][at]);
        assert_eq!(warning(0), "example.com/v1beta1 Boat is deprecated; use example.com/v1 Boat");
        assert_eq!((warning(1).as_str(), warning(3).as_str()), ("", "no more"));
    }
}
