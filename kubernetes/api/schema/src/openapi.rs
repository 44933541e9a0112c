//! OpenAPI documents, for `kubectl explain`, client generators and client-side validation.
//!
//! Each group version gets one OpenAPI v3 document, built from the type tables, and [`v2`] merges such documents into
//! one OpenAPI v2 document. The tables hold no descriptions, so a caller that has them adds them with [`describe`].
//! An [`Assembly`] merges and encodes many documents with little memory.

mod assembly;
mod merge;
mod paths;
mod protobuf;
mod schemas;
mod v2;

use serde_json::{Map, Value, json};

use crate::object::ObjectExt;
use crate::resources::{ResourceInfo, Subresource};

pub use assembly::{Assembly, Format};
pub(crate) use merge::merge_v2;
pub use v2::v2;

/// The information about a resource that its paths need.
struct ServedResource<'a> {
    group: &'a str,
    version: &'a str,
    plural: &'a str,
    kind: &'a str,
    namespaced: bool,
    verbs: Vec<&'a str>,
    subresources: Vec<ServedSubresource<'a>>,
    /// The schema names of the object and of its list.
    schema: String,
    list: String,
}

/// A subresource.
struct ServedSubresource<'a> {
    name: &'a str,
    group: &'a str,
    version: &'a str,
    kind: &'a str,
    verbs: Vec<&'a str>,
    schema: String,
    /// For a connect subresource, the name of the options type that defines its query parameters.
    options: String,
}

/// Builds the document of a group version with these resources.
pub fn of_version(group: &str, version: &str, resources: &[&ResourceInfo]) -> Value {
    let mut schemas = shared();
    let served: Vec<ServedResource<'_>> = resources.iter().map(|resource| built_in(resource, &mut schemas)).collect();
    document(group, version, &served, schemas, paths::BUILT_IN)
}

/// Returns the schemas that the paths of every group version refer to.
fn shared() -> Map<String, Value> {
    let mut schemas = Map::new();
    for name in ["APIResourceList", "DeleteOptions", "ListMeta", "ObjectMeta", "Status", "WatchEvent"] {
        schemas::add(&format!("meta/v1.{name}"), &mut schemas);
    }
    schemas.insert("io.k8s.apimachinery.pkg.apis.meta.v1.Patch".to_owned(), json!({"type": "object"}));
    schemas
}

fn built_in<'a>(resource: &'a ResourceInfo, schemas: &mut Map<String, Value>) -> ServedResource<'a> {
    let own = &resource.schema;
    let list = format!("{}List", own.name);
    let part = |part: &'a Subresource, schemas: &mut Map<String, Value>| {
        let is_own = part.version.is_empty();
        let (group, version) = if is_own { (resource.group, resource.version) } else { (part.group, part.version) };
        let package = if group.is_empty() { "core" } else { group };
        let name = format!("{package}/{version}.{}", part.kind);
        let is_connection = part.kind.ends_with("Options");
        ServedSubresource {
            name: part.name,
            group,
            version,
            kind: part.kind,
            verbs: part.verbs.clone(),
            schema: if is_connection { String::new() } else { schemas::add(&name, schemas) },
            options: if is_connection { name } else { String::new() },
        }
    };
    ServedResource {
        group: resource.group,
        version: resource.version,
        plural: resource.plural,
        kind: resource.kind,
        namespaced: resource.namespaced,
        verbs: resource.verbs.clone(),
        schema: schemas::add(&own.name, schemas),
        list: if resource.verbs.contains(&"list") { schemas::add(&list, schemas) } else { String::new() },
        subresources: resource.subresources.iter().map(|own| part(own, schemas)).collect(),
    }
}

/// Builds the document of one version of a CRD. Returns `None` if there is no such version.
pub fn of_custom(definition: &Value, version: &str) -> Option<Value> {
    let spec = definition.get("spec")?;
    let row = spec.items("/versions").iter().find(|row| row["name"] == version)?;
    let group = spec.text("/group");
    let kind = spec.text("/names/kind");
    let mut schemas = shared();
    let package: Vec<&str> = group.split('.').rev().collect();
    let schema = format!("{}.{version}.{kind}", package.join("."));
    let list_kind = match spec.text("/names/listKind") {
        "" => format!("{kind}List"),
        name => name.to_owned(),
    };
    let list = format!("{}.{version}.{list_kind}", package.join("."));
    // Clients cannot validate with a schema that is not structural, which a CRD from before Kubernetes 1.22 may have.
    let published = row.pointer("/schema/openAPIV3Schema").filter(|schema| crate::validate::is_structural(schema));
    schemas.insert(schema.clone(), schemas::custom(published, group, version, kind));
    schemas.insert(list.clone(), schemas::custom_list(&schema, group, version, &list_kind));
    let selectable = row.items("/selectableFields").iter().map(|field| field.text("/jsonPath").trim_start_matches('.'));
    let selectable: Vec<Value> = selectable.map(|path| json!({"fieldPath": path})).collect();
    if !selectable.is_empty() {
        for name in [&schema, &list] {
            schemas[name]["x-kubernetes-selectable-fields"] = selectable.clone().into();
        }
    }
    let mut subresources = Vec::new();
    let changing = || vec!["get", "patch", "update"];
    if row.pointer("/subresources/status").is_some() {
        subresources.push(ServedSubresource {
            name: "status",
            group,
            version,
            kind,
            verbs: changing(),
            schema: schema.clone(),
            options: String::new(),
        });
    }
    if row.pointer("/subresources/scale").is_some() {
        let scale = schemas::add("autoscaling/v1.Scale", &mut schemas);
        let group = "autoscaling";
        let version = "v1";
        subresources.push(ServedSubresource {
            name: "scale",
            group,
            version,
            kind: "Scale",
            verbs: changing(),
            schema: scale,
            options: String::new(),
        });
    }
    let served = ServedResource {
        group,
        version,
        plural: spec.text("/names/plural"),
        kind,
        namespaced: spec.text("/scope") == "Namespaced",
        verbs: ["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"].into(),
        subresources,
        schema,
        list,
    };
    Some(document(group, version, &[served], schemas, paths::CUSTOM))
}

fn document(
    group: &str,
    version: &str,
    served: &[ServedResource<'_>],
    schemas: Map<String, Value>,
    media: paths::MediaTypes,
) -> Value {
    json!({
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": crate::version::GIT_VERSION},
        "paths": paths::of(group, version, served, media),
        "components": {
            "schemas": schemas,
            "securitySchemes": {"BearerToken": {
                "type": "apiKey", "description": "Bearer Token authentication", "name": "authorization", "in": "header",
            }},
        },
    })
}

/// Adds descriptions to the schemas of a document. `text(schema, property)` supplies them, and an empty `property`
/// stands for the schema itself.
pub fn describe<'t>(document: &mut Value, text: impl Fn(&str, &str) -> Option<&'t str>) {
    let Some(schemas) = document.pointer_mut("/components/schemas").and_then(Value::as_object_mut) else { return };
    for (name, schema) in schemas {
        if let Some(text) = text(name, "") {
            schema["description"] = text.into();
        }
        let properties = schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten();
        for (property, schema) in properties {
            if let Some(text) = text(name, property) {
                // OpenAPI v3 allows no siblings of `$ref`.
                if let Some(reference) = schema.as_object_mut().and_then(|schema| schema.remove("$ref")) {
                    schema["allOf"] = json!([{"$ref": reference}]);
                }
                schema["description"] = text.into();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::resources;

    fn apps() -> Value {
        let apps: Vec<&ResourceInfo> = resources().iter().filter(|resource| resource.group == "apps").collect();
        of_version("apps", "v1", &apps)
    }

    #[test]
    fn a_schema_that_is_not_structural_is_not_published() {
        let published = |field: Value| {
            let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"size": field}}});
            let versions = json!([{"name": "v1", "schema": schema}]);
            let definition =
                json!({"spec": {"group": "a.b", "names": {"kind": "C", "plural": "cs"}, "versions": versions}});
            of_custom(&definition, "v1").unwrap()["components"]["schemas"]["b.a.v1.C"]["properties"]["size"].clone()
        };
        assert_eq!(published(json!({"type": "string"})), json!({"type": "string"}));
        assert_eq!(published(json!({})), Value::Null);
    }

    /// Asserts that every `$ref` resolves.
    fn check(document: &Value, prefix: &str, at: &Value) {
        match at {
            Value::Object(map) => {
                if let Some(Value::String(reference)) = map.get("$ref") {
                    let name = reference.strip_prefix(prefix).unwrap_or_else(|| panic!("{reference}"));
                    let schemas = document.pointer(&prefix[1..prefix.len() - 1]).unwrap();
                    assert!(schemas.get(name).is_some(), "{reference}");
                }
                map.values().for_each(|value| check(document, prefix, value));
            }
            Value::Array(items) => items.iter().for_each(|value| check(document, prefix, value)),
            _ => {}
        }
    }

    #[test]
    fn a_version_has_its_paths_and_schemas() {
        let document = apps();
        check(&document, "#/components/schemas/", &document);
        let path = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"];
        assert_eq!(path["patch"]["operationId"], "patchAppsV1NamespacedDeployment");
        assert_eq!(
            path["get"]["x-kubernetes-group-version-kind"],
            json!({"group": "apps", "version": "v1", "kind": "Deployment"})
        );
        let spec = &document["components"]["schemas"]["io.k8s.api.apps.v1.DeploymentSpec"];
        assert_eq!(spec["required"], json!(["selector", "template"]));
        assert_eq!(spec["properties"]["replicas"], json!({"type": "integer", "format": "int32"}));
    }

    #[test]
    fn custom_resources_are_described_alike() {
        let definition = json!({"spec": {"group": "b.io", "scope": "Namespaced", "names": {"kind": "A", "plural": "as"}, "versions": [
            {"name": "v1", "subresources": {"scale": {}}, "schema": {"openAPIV3Schema": {"type": "object", "description": "An A.",
                "properties": {"spec": {"type": "object"}}}}}]}});
        let document = of_custom(&definition, "v1").unwrap();
        check(&document, "#/components/schemas/", &document);
        let schema = &document["components"]["schemas"]["io.b.v1.A"];
        assert_eq!(schema["x-kubernetes-group-version-kind"], json!([{"group": "b.io", "version": "v1", "kind": "A"}]));
        assert_eq!(
            (&schema["description"], &schema["properties"]["spec"]),
            (&json!("An A."), &json!({"type": "object"}))
        );
        assert!(document["paths"]["/apis/b.io/v1/namespaces/{namespace}/as/{name}/scale"]["get"].is_object());
        let patches =
            &document["paths"]["/apis/b.io/v1/namespaces/{namespace}/as/{name}"]["patch"]["requestBody"]["content"];
        assert!(patches["application/merge-patch+json"].is_object());
        assert!(patches["application/strategic-merge-patch+json"].is_null(), "kubectl apply would send one");
        assert_eq!(of_custom(&definition, "v2"), None);
    }

    #[test]
    fn v3_documents_convert_to_one_v2_document() {
        let document = v2([&apps()]);
        check(&document, "#/definitions/", &document);
        assert_eq!(document["swagger"], "2.0");
        let post = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments"]["post"];
        assert!(post.items("/parameters").iter().any(|parameter| {
            *parameter
                == json!({"in": "body", "name": "body", "required": true,
                "schema": {"$ref": "#/definitions/io.k8s.api.apps.v1.Deployment"}})
        }));
    }

    #[test]
    fn descriptions_are_supplied_by_the_caller() {
        let mut document = apps();
        describe(&mut document, |schema, property| {
            (schema.ends_with("v1.Deployment") && property == "spec").then_some("What is wanted.")
        });
        let spec = &document["components"]["schemas"]["io.k8s.api.apps.v1.Deployment"]["properties"]["spec"];
        assert_eq!(spec["description"], "What is wanted.");
        assert_eq!(spec["allOf"], json!([{"$ref": "#/components/schemas/io.k8s.api.apps.v1.DeploymentSpec"}]));
    }
}
