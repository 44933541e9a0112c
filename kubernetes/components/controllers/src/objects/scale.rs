//! Reads the `scale` subresource of any kind that has one.

use std::sync::Arc;

use api_client::Resource;
use api_types::{Str, autoscaling_v1::Scale, meta::APIResourceList};
use schema::resource_of_kind;

use crate::{
    objects::discovery,
    runner::{Read, Response, Stop, View},
};

#[derive(Debug, thiserror::Error)]
pub enum MappingError {
    #[error("no matches for kind \"{kind}\" in group \"{group}\"")]
    NoMatch { group: Str, kind: Str },
    #[error(transparent)]
    Discovery(Arc<api_client::Error>),
}

/// Maps a kind to its resource, as upstream's RESTMapper does. Kinds that are not built in need a discovery request.
pub fn resource(view: &View, api_version: &str, kind: &str) -> Result<Result<Resource, MappingError>, Stop> {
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
    let found = match view.read(Read::<APIResourceList>::path(discovery::path(api_version)))? {
        Ok(list) => discovery::resources(&list).map(|found| found.resource).find(|resource| resource.kind == kind),
        Err(error) if error.is_not_found() => None,
        Err(error) => return Ok(Err(MappingError::Discovery(error))),
    };
    Ok(found.ok_or_else(|| MappingError::NoMatch { group: group.into(), kind: kind.into() }))
}

/// Like [`resource`], but any version of the group will do: an autoscaler's references outlive API versions.
pub fn resource_in_group(view: &View, api_version: &str, kind: &str) -> Result<Result<Resource, MappingError>, Stop> {
    let mut mapped = resource(view, if api_version.is_empty() { "v1" } else { api_version }, kind)?;
    if mapped.is_err() {
        let versions = match discovery::versions_of(view, discovery::group_of(api_version))? {
            Ok(versions) => versions,
            Err(error) => return Ok(Err(MappingError::Discovery(error))),
        };
        for version in versions {
            mapped = resource(view, &version, kind)?;
            if mapped.is_ok() {
                break;
            }
        }
    }
    Ok(mapped)
}

/// Reads an object's scale from the API server.
pub fn get(view: &View, resource: &Resource, namespace: &str, name: &str) -> Result<Response<Scale>, Stop> {
    view.read(Read::path(format!("{}/scale", resource.path(namespace, name))))
}

/// Upstream's `GroupResource.String`, such as `deployments.apps`.
pub fn qualified_name(resource: &Resource) -> String {
    let Resource { group, plural, .. } = resource;
    if group.is_empty() { plural.to_string() } else { format!("{plural}.{group}") }
}
