//! Discovery for the scenes that need it: which resources the API server serves, and which requests fail.

use std::{collections::BTreeMap, sync::Arc};

use api_client::Resource;
use http::Method;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::api::{Api, status};

#[derive(Default)]
pub struct Served {
    /// The first version of a group is its preferred one.
    pub resources: Vec<Resource>,
    /// A request fails with 503 if `METHOD path` begins with one of these.
    pub failing: Vec<String>,
}

/// A namespaced custom resource. Groups that end in `.test` return 404 in versions that are not served.
pub fn custom(group: &str, version: &str, kind: &str) -> Resource {
    Resource {
        group: format!("{group}.test").into(),
        version: version.to_owned().into(),
        plural: format!("{}s", kind.to_lowercase()).into(),
        kind: kind.to_owned().into(),
        namespaced: true,
    }
}

/// The scene can change what is served through the result.
pub fn serve(api: &Api, resources: Vec<Resource>) -> Arc<Mutex<Served>> {
    let served = Arc::new(Mutex::new(Served { resources, failing: Vec::new() }));
    let shared = served.clone();
    api.intercept(move |method, path, _| shared.lock().respond(method, path));
    served
}

impl Served {
    pub fn respond(&self, method: &Method, path: &str) -> Option<(u16, Value)> {
        if self.failing.iter().any(|start| format!("{method} {path}").starts_with(start)) {
            return Some(status(503, "ServiceUnavailable", "unavailable"));
        }
        let parts: Vec<_> = path.split('/').skip(1).collect();
        let (group, version, is_list) = match parts[..] {
            ["apis"] => return Some((200, self.groups())),
            ["api", version] => ("", version, true),
            ["apis", group, version, ..] => (group, version, parts.len() == 3),
            _ => return None,
        };
        let mut own = self.resources.iter().filter(|one| one.group == group && one.version == version).peekable();
        let Some(first) = own.peek() else {
            return group.ends_with(".test").then(|| status(404, "NotFound", "no such path"));
        };
        let api_version = first.api_version();
        let verbs = ["get", "list", "watch", "delete", "patch"];
        let entry = |one: &Resource| {
            let Resource { plural, kind, namespaced, .. } = one;
            json!({"name": plural, "kind": kind, "namespaced": namespaced, "verbs": verbs})
        };
        is_list.then(|| (200, json!({"groupVersion": api_version, "resources": own.map(entry).collect::<Value>()})))
    }

    fn groups(&self) -> Value {
        let mut groups: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        for resource in self.resources.iter().filter(|resource| !resource.group.is_empty()) {
            let (versions, version) =
                (groups.entry(&resource.group).or_default(), json!({"groupVersion": resource.api_version()}));
            if !versions.contains(&version) {
                versions.push(version);
            }
        }
        let group = |(name, all): (_, Vec<_>)| json!({"name": name, "preferredVersion": all[0], "versions": all});
        json!({"groups": groups.into_iter().map(group).collect::<Value>()})
    }
}
