//! The paths of a group version and their operations.

use serde_json::{Map, Value, json};

use super::schemas::{capitalize, reference};
use super::{ServedResource, ServedSubresource};
use crate::types::{Shape, builtin};

/// The media types of requests and responses. kubectl chooses its patch type from them.
pub(super) struct MediaTypes {
    objects: &'static [&'static str],
    streams: &'static [&'static str],
    patches: &'static [&'static str],
}

pub(super) const BUILT_IN: MediaTypes = MediaTypes {
    objects: &["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"],
    streams: &["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"],
    patches: &[
        "application/apply-patch+yaml",
        "application/json-patch+json",
        "application/merge-patch+json",
        "application/strategic-merge-patch+json",
    ],
};
pub(super) const CUSTOM: MediaTypes = MediaTypes {
    objects: &["application/json", "application/yaml"],
    streams: &[],
    patches: &["application/apply-patch+yaml", "application/json-patch+json", "application/merge-patch+json"],
};

const WRITE: &[&str] = &["dryRun", "fieldManager", "fieldValidation"];
const DELETE: &[&str] = &[
    "dryRun",
    "gracePeriodSeconds",
    "ignoreStoreReadErrorWithClusterBreakingPotential",
    "orphanDependents",
    "propagationPolicy",
];
const LIST: &[&str] = &[
    "allowWatchBookmarks",
    "continue",
    "fieldSelector",
    "labelSelector",
    "limit",
    "resourceVersion",
    "resourceVersionMatch",
    "sendInitialEvents",
    "shardSelector",
    "timeoutSeconds",
    "watch",
];

/// Builds a query or path parameter.
fn parameter(name: &str, kind: &str) -> Value {
    let schema = json!({"type": kind, "uniqueItems": true});
    match name {
        "name" | "namespace" | "path" => json!({"name": name, "in": "path", "required": true, "schema": schema}),
        _ => json!({"name": name, "in": "query", "schema": schema}),
    }
}

fn parameters(names: &[&str]) -> Vec<Value> {
    let mut names = names.to_vec();
    names.sort_unstable();
    let kind = |name: &str| match name {
        "gracePeriodSeconds" | "limit" | "timeoutSeconds" => "integer",
        "allowWatchBookmarks"
        | "force"
        | "ignoreStoreReadErrorWithClusterBreakingPotential"
        | "orphanDependents"
        | "sendInitialEvents"
        | "watch" => "boolean",
        _ => "string",
    };
    names.iter().map(|name| parameter(name, kind(name))).collect()
}

/// Returns the form of a group that operation IDs and tags use: `core`, `apps`, `rbacAuthorization`.
fn short_group(group: &str) -> String {
    let group = if group.is_empty() { "core" } else { group.trim_end_matches(".k8s.io") };
    let mut parts = group.split('.');
    let first = parts.next().unwrap_or("").to_owned();
    parts.fold(first, |name, part| name + &capitalize(part))
}

fn content(types: &[&str], schema: &Value) -> Value {
    types.iter().map(|name| ((*name).to_owned(), json!({"schema": schema}))).collect::<Map<String, Value>>().into()
}

fn responses(codes: &[(&str, &str)], types: &[&str], schema: &Value) -> Value {
    let mut responses: Map<String, Value> = codes
        .iter()
        .map(|(code, text)| ((*code).to_owned(), json!({"description": text, "content": content(types, schema)})))
        .collect();
    responses.insert("401".to_owned(), json!({"description": "Unauthorized"}));
    responses.into()
}

const OK: (&str, &str) = ("200", "OK");
const CREATED: (&str, &str) = ("201", "Created");
const ACCEPTED: (&str, &str) = ("202", "Accepted");

/// Builds the operations of one group version.
struct OperationBuilder {
    /// The group version in operation IDs, such as `AppsV1`.
    name: String,
    /// The tag of the operations, such as `apps_v1`.
    tag: String,
    media: MediaTypes,
}

type GroupVersionKind<'a> = (&'a str, &'a str, &'a str);

impl OperationBuilder {
    /// Builds one operation. `on` is the resource part of the operation ID, such as `NamespacedDeployment`.
    fn operation(&self, verb: &str, on: &str, schema: &str, (group, version, kind): GroupVersionKind<'_>) -> Value {
        let own = reference(schema);
        let status = reference("io.k8s.apimachinery.pkg.apis.meta.v1.Status");
        let options =
            json!({"content": {"*/*": {"schema": reference("io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions")}}});
        let body = json!({"required": true, "content": {"*/*": {"schema": own}}});
        let MediaTypes { objects, streams, patches } = self.media;
        let all = [objects, streams].concat();
        let (name, action, names, request, responses_by_code) = match verb {
            "get" => ("read", "get", &[][..], None, responses(&[OK], objects, &own)),
            "list" => ("list", "list", LIST, None, responses(&[OK], &all, &own)),
            "create" => ("create", "post", WRITE, Some(body), responses(&[OK, CREATED, ACCEPTED], objects, &own)),
            "update" => ("replace", "put", WRITE, Some(body), responses(&[OK, CREATED], objects, &own)),
            "delete" => ("delete", "delete", DELETE, Some(options), responses(&[OK, ACCEPTED], objects, &status)),
            "deletecollection" => {
                ("delete", "deletecollection", &[][..], Some(options), responses(&[OK], objects, &status))
            }
            _ => {
                let patch = reference("io.k8s.apimachinery.pkg.apis.meta.v1.Patch");
                let request = json!({"required": true, "content": content(patches, &patch)});
                ("patch", "patch", WRITE, Some(request), responses(&[OK, CREATED], objects, &own))
            }
        };
        let mut names = names.to_vec();
        match verb {
            "patch" => names.push("force"),
            "deletecollection" => {
                names.extend(DELETE);
                names.extend(LIST.iter().filter(|name| !matches!(**name, "watch" | "allowWatchBookmarks")));
            }
            _ => {}
        }
        let collection = if verb == "deletecollection" { "Collection" } else { "" };
        let mut operation = json!({
            "tags": [self.tag],
            "operationId": format!("{name}{}{collection}{on}", self.name),
            "responses": responses_by_code,
            "x-kubernetes-action": action,
            "x-kubernetes-group-version-kind": {"group": group, "version": version, "kind": kind},
        });
        if !names.is_empty() {
            operation["parameters"] = parameters(&names).into();
        }
        if let Some(request) = request {
            operation["requestBody"] = request;
        }
        operation
    }

    /// Builds a connect operation. Its options are query parameters, and its response can have any media type.
    fn connection(&self, method: &str, on: &str, (group, version, kind): GroupVersionKind<'_>) -> Value {
        json!({
            "tags": [self.tag],
            "operationId": format!("connect{}{}{on}", self.name, capitalize(method)),
            "responses": responses(&[OK], &["*/*"], &json!({"type": "string"})),
            "x-kubernetes-action": "connect",
            "x-kubernetes-group-version-kind": {"group": group, "version": version, "kind": kind},
        })
    }
}

fn method(verb: &str) -> &'static str {
    match verb {
        "get" | "list" => "get",
        "create" => "post",
        "update" => "put",
        "patch" => "patch",
        _ => "delete",
    }
}

pub(super) fn of(group: &str, version: &str, served: &[ServedResource<'_>], media: MediaTypes) -> Value {
    let root = if group.is_empty() { format!("/api/{version}/") } else { format!("/apis/{group}/{version}/") };
    let short = short_group(group);
    let builder = OperationBuilder {
        name: format!("{}{}", capitalize(&short), capitalize(version)),
        tag: format!("{short}_{version}"),
        media,
    };
    let mut paths = Map::new();
    let resources = reference("io.k8s.apimachinery.pkg.apis.meta.v1.APIResourceList");
    paths.insert(
        root.clone(),
        json!({"get": {
            "tags": [builder.tag], "description": "get available resources",
            "operationId": format!("get{}APIResources", builder.name), "responses": responses(&[OK], builder.media.objects, &resources),
        }}),
    );
    for resource in served {
        let place = if resource.namespaced { "namespaces/{namespace}/" } else { "" };
        let names: &[&str] = if resource.namespaced { &["namespace", "pretty"] } else { &["pretty"] };
        let on = format!("{}{}", if resource.namespaced { "Namespaced" } else { "" }, resource.kind);
        let kind = (resource.group, resource.version, resource.kind);
        let all = format!("{root}{place}{}", resource.plural);
        let one = format!("{all}/{{name}}");
        for verb in &resource.verbs {
            let (path, schema) = match *verb {
                "watch" => continue,
                "list" => (&all, &resource.list),
                "create" | "deletecollection" => (&all, &resource.schema),
                _ => (&one, &resource.schema),
            };
            add(&mut paths, path, method(verb), builder.operation(verb, &on, schema, kind));
        }
        if let Some(path) = paths.get_mut(&all) {
            path["parameters"] = parameters(names).into();
        }
        let names: Vec<&str> = names.iter().copied().chain(["name"]).collect();
        if let Some(path) = paths.get_mut(&one) {
            path["parameters"] = parameters(&names).into();
        }
        if resource.namespaced && resource.verbs.contains(&"list") {
            let on = format!("{}ForAllNamespaces", resource.kind);
            let mut operation = builder.operation("list", &on, &resource.list, kind);
            let shared = operation.as_object_mut().and_then(|operation| operation.remove("parameters"));
            let mut shared = shared.and_then(|shared| shared.as_array().cloned()).unwrap_or_default();
            shared.extend(parameters(&["pretty"]));
            paths.insert(format!("{root}{}", resource.plural), json!({"get": operation, "parameters": shared}));
        }
        for part in &resource.subresources {
            subresource(&mut paths, &builder, &one, &on, part, &names);
        }
    }
    paths.into()
}

fn add(paths: &mut Map<String, Value>, path: &str, method: &str, operation: Value) {
    paths.entry(path).or_insert_with(|| json!({}))[method] = operation;
}

fn subresource(
    paths: &mut Map<String, Value>,
    builder: &OperationBuilder,
    one: &str,
    on: &str,
    part: &ServedSubresource<'_>,
    names: &[&str],
) {
    let path = format!("{one}/{}", part.name);
    let on = format!("{on}{}", capitalize(part.name));
    let kind = (part.group, part.version, part.kind);
    if part.options.is_empty() {
        for verb in &part.verbs {
            add(paths, &path, method(verb), builder.operation(verb, &on, &part.schema, kind));
        }
        if let Some(path) = paths.get_mut(&path) {
            path["parameters"] = parameters(names).into();
        }
        return;
    }
    let mut shared = parameters(&names.iter().copied().filter(|name| *name != "pretty").collect::<Vec<&str>>());
    let options = builtin(&part.options);
    for field in options
        .iter()
        .flat_map(|options| &options.fields)
        .filter(|field| !matches!(&*field.name, "kind" | "apiVersion"))
    {
        let kind = match field.shape {
            Shape::Bool => "boolean",
            Shape::Int32 | Shape::Int64 => "integer",
            _ => "string",
        };
        // Options are query parameters, even if a path parameter has the same name.
        shared.push(json!({"name": field.name, "in": "query", "schema": {"type": kind, "uniqueItems": true}}));
    }
    let is_proxy = part.name == "proxy";
    let rest = if is_proxy { &["", "/{path}"][..] } else { &[""] };
    for rest in rest {
        let path = format!("{path}{rest}");
        let on = format!("{on}{}", if rest.is_empty() { "" } else { "WithPath" });
        let others = if is_proxy { &["head", "options"][..] } else { &[] };
        for method in part.verbs.iter().map(|verb| method(verb)).chain(others.iter().copied()) {
            add(paths, &path, method, builder.connection(method, &on, kind));
        }
        let mut shared = shared.clone();
        if !rest.is_empty() {
            shared.push(parameter("path", "string"));
        }
        if let Some(path) = paths.get_mut(&path) {
            path["parameters"] = shared.into();
        }
    }
}
