//! Which resources the API has, custom ones included.

use std::collections::HashSet;

use api_client::{Client, Error, Resource};
use http::Method;
use schema::ObjectExt;
use serde_json::Value;

use crate::{Answer, Question, Stop, View, compat::ask_all};

/// A resource and what it can do.
#[derive(Clone, Debug)]
pub struct Discovered {
    pub resource: Resource,
    verbs: Vec<String>,
}

impl Discovered {
    pub fn can(&self, verb: &str) -> bool {
        self.verbs.iter().any(|own| own == verb)
    }
}

/// All group versions, the preferred one of each group first. `groups` is what `/apis` answers.
fn versions(groups: &Value) -> Vec<&str> {
    let mut versions = vec!["v1"];
    for group in groups.items("/groups") {
        let preferred = group.text("/preferredVersion/groupVersion");
        let others = group.items("/versions").iter().map(|version| version.text("/groupVersion"));
        versions.extend(Some(preferred).filter(|preferred| !preferred.is_empty()));
        versions.extend(others.filter(|version| *version != preferred));
    }
    versions
}

/// Where a group version lists its resources.
pub fn path(api_version: &str) -> String {
    if api_version.contains('/') { format!("/apis/{api_version}") } else { format!("/api/{api_version}") }
}

/// What one of these paths answers, without subresources.
pub fn resources(list: &Value) -> impl Iterator<Item = Discovered> {
    let (group, version) = match list.text("/groupVersion").split_once('/') {
        Some((group, version)) => (group.to_owned(), version.to_owned()),
        None => (String::new(), list.text("/groupVersion").to_owned()),
    };
    let own = list.items("/resources").iter().filter(|resource| !resource.text("/name").contains('/'));
    own.map(move |resource| Discovered {
        resource: Resource {
            group: group.clone().into(),
            version: version.clone().into(),
            plural: resource.text("/name").to_owned().into(),
            kind: resource.text("/kind").to_owned().into(),
            namespaced: resource.flag("/namespaced"),
        },
        verbs: resource.items("/verbs").iter().filter_map(|verb| verb.as_str().map(str::to_owned)).collect(),
    })
}

/// What the API server serves.
#[derive(Default)]
pub struct Discovery {
    /// Each resource in each of its versions, the preferred one first.
    pub served: Vec<Discovered>,
    /// The group versions that did not answer, each with its error.
    pub failed: Vec<(String, String)>,
}

impl Discovery {
    /// For a plan.
    pub fn ask(view: &dyn View) -> Result<Self, Stop> {
        let groups = view.ask(Question::Get("/apis".into()))?;
        let versions = versions((*groups).as_ref().unwrap_or(&Value::Null));
        let mut discovery = Self::of(&versions, &view.ask_all(questions(&versions))?);
        if let Err(error) = &*groups {
            discovery.failed.push(("/apis".into(), error.to_string()));
        }
        Ok(discovery)
    }

    /// For a controller with its own loop.
    pub async fn fetch(client: &Client) -> Result<Self, Error> {
        let groups = client.ask(Method::GET, "/apis", None).await?;
        let versions = versions(&groups);
        Ok(Self::of(&versions, &ask_all(client, &questions(&versions)).await))
    }

    fn of(versions: &[&str], answers: &[Answer]) -> Self {
        let mut discovery = Self::default();
        for (version, answer) in versions.iter().zip(answers) {
            match &**answer {
                Ok(list) => discovery.served.extend(resources(list)),
                Err(error) => discovery.failed.push(((*version).to_owned(), error.to_string())),
            }
        }
        discovery
    }

    /// Each resource once.
    pub fn preferred(&self) -> impl Iterator<Item = &Discovered> {
        let mut seen = HashSet::new();
        self.served.iter().filter(move |one| seen.insert((&one.resource.group, &one.resource.plural)))
    }

    /// Whether the group version of this resource did not answer.
    pub fn has_failed(&self, resource: &Resource) -> bool {
        self.failed.iter().any(|(version, _)| *version == resource.api_version())
    }

    /// One message for each failed group version.
    pub fn failures(&self) -> Vec<String> {
        self.failed.iter().map(|(version, error)| format!("{version}: {error}")).collect()
    }
}

fn questions(versions: &[&str]) -> Vec<Question> {
    versions.iter().map(|version| Question::Get(path(version))).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    #[test]
    fn each_resource_is_found_once_in_its_preferred_version() {
        let groups = json!({"groups": [{
            "name": "a.io",
            "preferredVersion": {"groupVersion": "a.io/v1"},
            "versions": [{"groupVersion": "a.io/v2beta1"}, {"groupVersion": "a.io/v1"}],
        }]});
        let versions = versions(&groups);
        let answer = |version: &&str| match *version {
            "v1" => Err(Error::Config("no answer".into())),
            _ => Ok(json!({
                "groupVersion": version,
                "resources": [
                    {"name": "things", "kind": "Thing", "namespaced": true, "verbs": ["list", "delete"]},
                    {"name": "things/status", "kind": "Thing", "namespaced": true, "verbs": ["get"]},
                ],
            })),
        };
        let discovery = Discovery::of(&versions, &versions.iter().map(answer).map(Arc::new).collect::<Vec<_>>());
        let found: Vec<_> = discovery.preferred().collect();
        assert_eq!((found.len(), discovery.served.len()), (1, 2));
        assert_eq!(found[0].resource.path("n", "x"), "/apis/a.io/v1/namespaces/n/things/x");
        assert!(found[0].can("delete") && !found[0].can("watch"));
        assert_eq!(discovery.failures(), ["v1: no answer"]);
    }
}
