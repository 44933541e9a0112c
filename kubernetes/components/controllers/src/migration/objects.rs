//! Finds the resource of a migration in discovery, and lists its objects a page at a time.

use std::sync::Arc;

use api_client::{Error, Key, Resource, Selection};
use api_types::{ApiObject, Str, meta::APIResourceList};

use crate::{
    objects::discovery,
    runner::{Read, Response, Stop, View},
};

pub enum Found {
    /// In the most preferred version that has it.
    Resource(Resource),
    /// Its objects cannot be listed or written.
    Unsuitable,
    Missing,
    /// Discovery has failed.
    Unknown(Arc<Error>),
}

/// `key` is an API group and the plural name of a resource.
pub fn find_resource(key: &Key, view: &View) -> Result<Found, Stop> {
    let versions = match discovery::versions_of(view, &key.namespace)? {
        Ok(versions) => versions,
        Err(error) => return Ok(Found::Unknown(error)),
    };
    for version in versions {
        let list = match view.read(Read::<APIResourceList>::path(discovery::path(&version)))? {
            Ok(list) => list,
            Err(error) => return Ok(Found::Unknown(error)),
        };
        if let Some(served) = discovery::resources(&list).find(|served| served.resource.plural == key.name) {
            let is_suitable = served.supports(&["list", "patch", "update"]);
            return Ok(if is_suitable { Found::Resource(served.resource) } else { Found::Unsuitable });
        }
    }
    Ok(Found::Missing)
}

pub struct Page {
    /// Each object with the revision of its last write, if that can be read.
    pub objects: Vec<(Key, Option<u64>)>,
    /// The revision of the list.
    pub revision: u64,
    /// The continue token. It is empty on the last page.
    pub next: Str,
}

/// `next` is empty for the first page.
pub fn read_page(resource: &Resource, next: &str, view: &View) -> Result<Response<Page>, Stop> {
    let resource = resource.clone();
    let next = next.to_owned();
    view.read(Read::new(format!("{} from {next:?}", resource.path("", "")), |client| async move {
        let (objects, list) = client.list_metadata_page(&resource, &Selection::all(), &next).await?;
        // A response that is not a list must not count as an empty one.
        let Ok(revision) = list.resource_version.parse() else {
            return Err(Error::Transport("the list has no numeric resourceVersion".into()));
        };
        let objects = objects.iter().map(|object| (Key::from_object(object), object.resource_version().parse().ok()));
        Ok(Page { objects: objects.collect(), revision, next: list.continue_ })
    }))
}
