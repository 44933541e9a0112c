//! An object's earlier versions.
//!
//! The API can list at an exact revision until the store compacts it. The version before the one with resource version
//! N is what a list at N - 1 returns, so the history is read backwards, as the user. Older versions come from backups.

mod deleted;
mod entries;

use api_client::Resource;
use http::Method;
use schema::{FieldSelector, Object, ObjectExt as _};
use serde_json::{Value, json};

use self::entries::{End, Entries, VERSIONS_READ_MAX};
use crate::{archive::Version, error::Error, kinds, object::Query, state::Console};

pub async fn history(console: &Console, query: &Query) -> Result<Value, Error> {
    let resource = query.resolve(console).await?;
    let subject = Subject { console, resource: &resource, query };
    let mut entries = Entries::new(&resource, query.reveal);
    // Whether or not the object exists, the archive is only reached by a user who may get and list it.
    let (newest, is_deleted) = match console.client.get(&resource, &query.namespace, &query.name).await {
        Err(error) if error.is_not_found() => (deleted::last_version(&subject).await?, true),
        found => (Some(found?), false),
    };
    let mut end = match newest {
        Some(newest) => subject.read_backwards(newest, &mut entries).await?,
        None => End::Compacted,
    };
    let mut archive_error = None;
    if let Some(archive) = console.settings.archive.as_ref().filter(|_| end == End::Compacted) {
        let plural = kinds::qualified(&resource.plural, &resource.group);
        match archive.versions(&plural, &query.namespace, &query.name, VERSIONS_READ_MAX).await {
            Ok(archived) => end = entries.merge(archived),
            Err(error) => archive_error = Some(error),
        }
    }
    let (versions, omitted) = entries.finish(end);
    Ok(json!({
        "versions": versions,
        "omitted": omitted,
        "end": end,
        "isDeleted": is_deleted,
        "archiveError": archive_error,
    }))
}

/// The object whose history is read.
struct Subject<'a> {
    console: &'a Console,
    resource: &'a Resource,
    query: &'a Query,
}

impl Subject<'_> {
    /// A list of the object alone, at a revision or now.
    async fn list(&self, revision: Option<i64>) -> Result<Object, api_client::Error> {
        let mut parameters = vec![("fieldSelector", FieldSelector::by_name(&self.query.name).to_string())];
        if let Some(revision) = revision {
            parameters.push(("resourceVersionMatch", "Exact".to_owned()));
            parameters.push(("resourceVersion", revision.to_string()));
        }
        let parameters = form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
        let path = format!("{}?{parameters}", self.resource.path(&self.query.namespace, ""));
        self.console.client.ask(Method::GET, &path, None).await
    }

    /// Adds `object` and the versions before it that the API has.
    async fn read_backwards(&self, mut object: Object, entries: &mut Entries<'_>) -> Result<End, Error> {
        loop {
            let revision = revision_of(&object);
            if revision < 2 {
                let plural = &self.resource.plural;
                return Err(Error::bad_request(format!("{plural} are not in the store, and have no history")));
            }
            let uid = object.uid().to_owned();
            entries.push(Version { revision, time: None, object });
            if revision == self.query.known {
                return Ok(End::Known);
            }
            if entries.is_full() {
                return Ok(End::Limit);
            }
            let list = match self.list(Some(revision - 1)).await {
                Err(error) if error.is_gone() => return Ok(End::Compacted),
                list => list?,
            };
            let Some(before) = list.items("/items").iter().find(|before| before.uid() == uid) else {
                return Ok(End::Created);
            };
            object = before.clone();
        }
    }
}

fn revision_of(object: &Object) -> i64 {
    object.resource_version().parse().unwrap_or(0)
}
