//! API discovery: the resources that the API server serves, including custom and aggregated ones.

use std::{collections::HashSet, fmt, sync::Arc};

use api_client::{Client, Error, Resource};
use api_types::{
    Json, List, Str,
    meta::{APIGroupList, APIResourceList},
};
use http::Method;

use crate::runner::{Read, Response, Stop, View, send_all};

const GROUPS_PATH: &str = "/apis";

#[derive(Clone, Debug)]
pub struct ServedResource {
    pub resource: Resource,
    verbs: List<Str>,
}

impl ServedResource {
    /// Whether the resource has all of these verbs.
    pub fn supports(&self, verbs: &[&str]) -> bool {
        verbs.iter().all(|verb| self.verbs.iter().any(|supported| supported == verb))
    }
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("{group_version}: {source}")]
pub struct DiscoveryError {
    /// This is `/apis` if the list of groups could not be read.
    group_version: Str,
    source: Arc<Error>,
}

/// Why the objects of some discovered resources could not be listed.
#[derive(Debug, Default, thiserror::Error)]
pub struct ListErrors {
    pub discovery: Vec<DiscoveryError>,
    pub lists: Vec<Arc<Error>>,
}

impl ListErrors {
    pub fn is_empty(&self) -> bool {
        self.discovery.is_empty() && self.lists.is_empty()
    }
}

impl fmt::Display for ListErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let messages = self.discovery.iter().map(ToString::to_string).chain(self.lists.iter().map(ToString::to_string));
        f.write_str(&messages.collect::<Vec<_>>().join(", "))
    }
}

#[derive(Default)]
pub struct Discovery {
    /// Each resource in each of its versions, the preferred one first.
    pub served: Vec<ServedResource>,
    pub failures: Vec<DiscoveryError>,
}

impl Discovery {
    /// Runs discovery for a plan.
    pub fn read(view: &View) -> Result<Self, Stop> {
        let groups = view.read(Read::<APIGroupList>::path(GROUPS_PATH.to_owned()))?;
        let versions = group_versions(groups.as_deref().unwrap_or(&APIGroupList::default()));
        let mut discovery = Self::new(&versions, view.read_all(reads(&versions))?);
        if let Err(source) = groups {
            discovery.failures.push(DiscoveryError { group_version: GROUPS_PATH.into(), source });
        }
        Ok(discovery)
    }

    /// Runs discovery for a controller with its own loop.
    pub async fn fetch(client: &Client) -> Result<Self, Error> {
        let groups = APIGroupList::from_slice(&client.request_bytes(Method::GET, GROUPS_PATH, None).await?)?;
        let versions = group_versions(&groups);
        Ok(Self::new(&versions, send_all(client, reads(&versions)).await))
    }

    fn new(versions: &[Str], responses: Vec<Response<APIResourceList>>) -> Self {
        let mut discovery = Self::default();
        for (version, response) in versions.iter().zip(responses) {
            match response {
                Ok(list) => discovery.served.extend(resources(&list)),
                Err(source) => discovery.failures.push(DiscoveryError { group_version: version.clone(), source }),
            }
        }
        discovery
    }

    /// Each resource once, in its most preferred version.
    pub fn preferred(&self) -> impl Iterator<Item = &ServedResource> {
        let mut seen = HashSet::new();
        self.served.iter().filter(move |served| seen.insert((&served.resource.group, &served.resource.plural)))
    }

    /// Whether discovery failed for the group version of this resource.
    pub fn has_failed(&self, resource: &Resource) -> bool {
        self.failures.iter().any(|failure| failure.group_version == *resource.api_version())
    }
}

/// The group versions of one API group, the preferred one first.
pub fn versions_of(view: &View, group: &str) -> Result<Result<Vec<Str>, Arc<Error>>, Stop> {
    let groups = view.read(Read::<APIGroupList>::path(GROUPS_PATH.to_owned()))?;
    Ok(groups.map(|groups| group_versions(&groups).into_iter().filter(|version| group_of(version) == group).collect()))
}

pub fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}

/// The path of a group version's `APIResourceList`.
pub fn path(api_version: &str) -> String {
    if api_version.contains('/') { format!("/apis/{api_version}") } else { format!("/api/{api_version}") }
}

/// The resources of a group version, without subresources.
pub fn resources(list: &APIResourceList) -> impl Iterator<Item = ServedResource> {
    let (group, version) = list.group_version.split_once('/').unwrap_or(("", &list.group_version));
    list.resources.iter().filter(|resource| !resource.name.contains('/')).map(move |resource| ServedResource {
        resource: Resource {
            group: group.to_owned().into(),
            version: version.to_owned().into(),
            plural: resource.name.to_string().into(),
            kind: resource.kind.to_string().into(),
            namespaced: resource.namespaced,
        },
        verbs: resource.verbs.clone(),
    })
}

/// All group versions, the preferred one of each group first.
fn group_versions(groups: &APIGroupList) -> Vec<Str> {
    let mut versions = vec![Str::from("v1")];
    for group in &groups.groups {
        let preferred = &group.preferred_version.group_version;
        versions.extend(Some(preferred).filter(|preferred| !preferred.is_empty()).cloned());
        let all = group.versions.iter().map(|version| &version.group_version);
        versions.extend(all.filter(|version| *version != preferred).cloned());
    }
    versions
}

fn reads(versions: &[Str]) -> Vec<Read<APIResourceList>> {
    versions.iter().map(|version| Read::path(path(version))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_resource_is_found_once_in_its_preferred_version() {
        let groups = json!({"groups": [{
            "name": "a.io",
            "preferredVersion": {"groupVersion": "a.io/v1"},
            "versions": [{"groupVersion": "a.io/v2beta1"}, {"groupVersion": "a.io/v1"}],
        }]});
        let versions = group_versions(&APIGroupList::from_json(&groups).unwrap());
        let respond = |version: &Str| {
            if version == "v1" {
                return Err(Arc::new(Error::Config("no response".into())));
            }
            let list = json!({
                "groupVersion": version.as_str(),
                "resources": [
                    {"name": "things", "kind": "Thing", "namespaced": true, "verbs": ["list", "delete"]},
                    {"name": "things/status", "kind": "Thing", "namespaced": true, "verbs": ["get"]},
                ],
            });
            Ok(Arc::new(APIResourceList::from_json(&list).unwrap()))
        };
        let discovery = Discovery::new(&versions, versions.iter().map(respond).collect());
        let found: Vec<_> = discovery.preferred().collect();
        assert_eq!((found.len(), discovery.served.len()), (1, 2));
        assert_eq!(found[0].resource.path("n", "x"), "/apis/a.io/v1/namespaces/n/things/x");
        assert!(found[0].supports(&["delete"]) && !found[0].supports(&["watch"]));
        assert_eq!(discovery.failures.iter().map(ToString::to_string).collect::<Vec<_>>(), ["v1: no response"]);
    }
}
