//! Finds a resource by a name that kubectl takes, through the server's discovery documents.

use api_client::{Client, Resource};
use api_types::{
    Json,
    meta::{APIGroupList, APIResource, APIResourceList},
};
use http::Method;

use crate::Error;

/// `text` is a plural, a singular, a kind or a short name, optionally followed by `.GROUP` or `.VERSION.GROUP`.
/// Of several groups with such a resource, the first in the server's order wins.
pub async fn resolve(client: &Client, text: &str) -> Result<Resource, Error> {
    let lowercase = text.to_lowercase();
    let (name, suffix) = lowercase.split_once('.').map_or((&*lowercase, None), |(name, rest)| (name, Some(rest)));
    let is_wanted =
        |group: &str, version: &str| suffix.is_none_or(|it| it == group || it == format!("{version}.{group}"));
    if is_wanted("", "v1")
        && let Some(resource) = find(client, "", "v1", name).await?
    {
        return Ok(resource);
    }
    // An aggregated API that is down must not hide the groups after it.
    let mut failure = None;
    for group in &read::<APIGroupList>(client, "/apis").await?.groups {
        for version in &group.versions {
            if !is_wanted(&group.name, &version.version) {
                continue;
            }
            match find(client, &group.name, &version.version, name).await {
                Ok(Some(resource)) => return Ok(resource),
                Ok(None) => {}
                Err(error) => failure = Some(error),
            }
        }
    }
    Err(failure.filter(|_| suffix.is_some()).unwrap_or_else(|| Error::UnknownKind(text.to_owned())))
}

async fn find(client: &Client, group: &str, version: &str, name: &str) -> Result<Option<Resource>, Error> {
    let path = if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{group}/{version}") };
    let list: APIResourceList = read(client, &path).await?;
    let has_name = |it: &&APIResource| {
        let mut names = [&it.name, &it.singular_name, &it.kind].into_iter().chain(&it.short_names);
        !it.name.contains('/') && !name.is_empty() && names.any(|own| own.eq_ignore_ascii_case(name))
    };
    Ok(list.resources.iter().find(has_name).map(|found| Resource {
        group: group.to_owned().into(),
        version: version.to_owned().into(),
        plural: found.name.to_string().into(),
        kind: found.kind.to_string().into(),
        namespaced: found.namespaced,
    }))
}

async fn read<T: Json + Default>(client: &Client, path: &str) -> Result<T, Error> {
    let bytes = client.request_bytes(Method::GET, path, None).await.map_err(Error::Api)?;
    T::from_slice(&bytes).map_err(|error| Error::Api(error.into()))
}
