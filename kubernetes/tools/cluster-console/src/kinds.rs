//! The kinds that the cluster serves, from aggregated discovery. The page names one as `Kind` or `Kind.group`.

use api_client::{Client, Resource, body};
use http::{Request, StatusCode, header};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use schema::ObjectExt as _;
use serde_json::Value;

use crate::error::Error;

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// In the order of discovery, where built-in groups come first.
#[derive(Default)]
pub struct Kinds(Mutex<Vec<Resource>>);

impl Kinds {
    /// Reads discovery again, and returns each kind that can be listed and watched.
    pub async fn refresh(&self, client: &Client) -> Result<Vec<Resource>, Error> {
        let mut found = Vec::new();
        for path in ["/api", "/apis"] {
            for group in discover(client, path).await?.items("/items") {
                let versions = group.items("/versions").iter();
                for resource in versions.flat_map(|version| resources(group.name(), version)) {
                    // A group's preferred version comes first.
                    if !found.iter().any(|known| name(known) == name(&resource)) {
                        found.push(resource);
                    }
                }
            }
        }
        self.0.lock().clone_from(&found);
        Ok(found)
    }

    pub async fn resolve(&self, client: &Client, kind: &str) -> Result<Resource, Error> {
        let find = |all: &[Resource]| all.iter().find(|known| known.kind == kind || name(known) == kind).cloned();
        let known = find(&self.0.lock());
        match known {
            Some(resource) => Ok(resource),
            None => find(&self.refresh(client).await?)
                .ok_or_else(|| Error::new(StatusCode::NOT_FOUND, format!("the cluster has no kind {kind:?}"))),
        }
    }
}

pub fn name(resource: &Resource) -> String {
    qualified(&resource.kind, &resource.group)
}

pub fn qualified(name: &str, group: &str) -> String {
    if group.is_empty() { name.to_owned() } else { format!("{name}.{group}") }
}

async fn discover(client: &Client, path: &str) -> Result<Value, Error> {
    let failed = |cause: String| Error::new(StatusCode::BAD_GATEWAY, format!("discovery at {path} failed: {cause}"));
    let request = Request::get(path).header(header::ACCEPT, AGGREGATED).body(body(""));
    let response = client.send(request.expect("the path is a constant")).await?;
    if !response.status().is_success() {
        return Err(failed(response.status().to_string()));
    }
    let bytes = response.into_body().collect().await.map_err(|error| failed(error.to_string()))?.to_bytes();
    serde_json::from_slice(&bytes).map_err(|error| failed(error.to_string()))
}

fn resources<'a>(group: &'a str, version: &'a Value) -> impl Iterator<Item = Resource> + 'a {
    let can_be_watched = |resource: &&Value| resource.items("/verbs").iter().any(|verb| verb == "watch");
    version.items("/resources").iter().filter(can_be_watched).map(move |resource| Resource {
        group: group.to_owned().into(),
        version: version.text("/version").to_owned().into(),
        plural: resource.text("/resource").to_owned().into(),
        kind: resource.text("/responseKind/kind").to_owned().into(),
        namespaced: resource["scope"] == "Namespaced",
    })
}
