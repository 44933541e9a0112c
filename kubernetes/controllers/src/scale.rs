//! The number of replicas of whatever has one, by its `scale` subresource.

use api_client::Resource;
use schema::{Object, resource_of_kind};

use crate::{Question, Stop, View, discovery};

/// The resource of a kind: a built-in one, or what the API server says of its group.
pub fn resource(view: &dyn View, api_version: &str, kind: &str) -> Result<Result<Resource, String>, Stop> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    if let Some(known) = resource_of_kind(group, version, kind) {
        return Ok(Ok(Resource {
            group: known.group.into(),
            version: known.version.into(),
            plural: known.plural.into(),
            kind: known.kind.into(),
            namespaced: known.namespaced,
        }));
    }
    let unknown = format!("no matches for kind \"{kind}\" in group \"{group}\"");
    let found = view.ask(Question::Get(discovery::path(api_version)))?;
    Ok(match &*found {
        Ok(list) => {
            let found = discovery::resources(&api_types::Json::from_json(list).unwrap_or_default())
                .find(|found| found.resource.kind == kind);
            found.map(|found| found.resource).ok_or(unknown)
        }
        Err(error) if error.is_not_found() => Err(unknown),
        Err(error) => Err(error.to_string()),
    })
}

/// The `Scale` of an object, as it is now.
pub fn get(view: &dyn View, resource: &Resource, namespace: &str, name: &str) -> Result<Result<Object, String>, Stop> {
    let answer = view.ask(Question::Get(format!("{}/scale", resource.path(namespace, name))))?;
    Ok(match &*answer {
        Ok(scale) => Ok(scale.clone()),
        Err(error) => Err(error.to_string()),
    })
}
