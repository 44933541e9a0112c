//! An object's earlier versions.
//!
//! The API can list at an exact revision until the store compacts it. The version before the one with resource version
//! N is what a list at N - 1 returns, so the history is read backwards, as the user. Older versions come from backups.

use api_client::Resource;
use http::Method;
use schema::{FieldSelector, Object, ObjectExt as _, changes};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{archive::Version, error::Error, kinds, object::Query, state::Console};

const VERSIONS_MAX: usize = 50;
/// Limits the response for large objects.
const YAML_BYTES_MAX: usize = 16 << 20;

/// Why there is no older version.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum End {
    Created,
    Compacted,
    Limit,
}

pub async fn history(console: &Console, query: &Query) -> Result<Value, Error> {
    let resource = query.resolve(console).await?;
    // This fails unless the user may get and list the object, so it also authorizes reading the archive.
    let (mut versions, mut end) = recent(console, &resource, query).await?;
    let mut archive_error = None;
    if let Some(archive) = console.settings.archive.as_ref().filter(|_| end == End::Compacted) {
        let plural = kinds::qualified(&resource.plural, &resource.group);
        match archive.versions(&plural, &query.namespace, &query.name, VERSIONS_MAX + 1).await {
            Ok(archived) => merge(&mut versions, archived),
            Err(error) => archive_error = Some(error),
        }
    }
    for Version { object, .. } in &mut versions {
        // Lists leave these out, and the kind decides whether values are hidden.
        object["kind"] = resource.kind.as_ref().into();
        object["apiVersion"] = resource.api_version().as_ref().into();
    }
    let mut entries = Vec::new();
    let mut bytes = 0;
    for (index, version) in versions.iter().enumerate() {
        if index == VERSIONS_MAX || bytes > YAML_BYTES_MAX {
            end = End::Limit;
            break;
        }
        let entry = entry(version, versions.get(index + 1).map(|before| &before.object), query.reveal);
        bytes += entry.text("/yaml").len() + entry.text("/before").len();
        entries.push(entry);
    }
    Ok(json!({"versions": entries, "end": end, "archiveError": archive_error}))
}

/// The versions that the API has, the newest first.
async fn recent(console: &Console, resource: &Resource, query: &Query) -> Result<(Vec<Version>, End), Error> {
    let mut object = console.client.get(resource, &query.namespace, &query.name).await?;
    let mut versions = Vec::new();
    loop {
        let revision: i64 = object.resource_version().parse().unwrap_or(0);
        if revision < 2 {
            return Err(Error::bad_request(format!("{} are not in the store, and have no history", resource.plural)));
        }
        let uid = object.uid().to_owned();
        versions.push(Version { revision, time: None, object });
        if versions.len() > VERSIONS_MAX {
            return Ok((versions, End::Limit));
        }
        let parameters = form_urlencoded::Serializer::new(String::new())
            .append_pair("fieldSelector", &FieldSelector::by_name(&query.name).to_string())
            .append_pair("resourceVersionMatch", "Exact")
            .append_pair("resourceVersion", &(revision - 1).to_string())
            .finish();
        let path = format!("{}?{parameters}", resource.path(&query.namespace, ""));
        let list = match console.client.ask(Method::GET, &path, None).await {
            Err(error) if error.is_gone() => return Ok((versions, End::Compacted)),
            list => list?,
        };
        let Some(before) = list.items("/items").iter().find(|before| before.uid() == uid) else {
            return Ok((versions, End::Created));
        };
        object = before.clone();
    }
}

/// Adds the archive's older versions, and its times. Versions of an earlier object of the same name are left out.
fn merge(versions: &mut Vec<Version>, archived: Vec<Version>) {
    let Some(oldest) = versions.last() else { return };
    let uid = oldest.object.uid().to_owned();
    let revision = oldest.revision;
    for version in archived.into_iter().filter(|version| version.object.uid() == uid) {
        if version.revision < revision {
            versions.push(version);
        } else if let Some(known) = versions.iter_mut().find(|known| known.revision == version.revision) {
            known.time = version.time;
        }
    }
}

fn entry(version: &Version, before: Option<&Object>, reveal: bool) -> Value {
    // The resource version differs each time, and would be noise in every diff.
    let without_version = |object: &Object| {
        let mut object = object.clone();
        object["metadata"].as_object_mut().map(|metadata| metadata.remove("resourceVersion"));
        object
    };
    let before = before.map(without_version);
    let after = without_version(&version.object);
    let writer = changes::writer(before.as_ref(), &after);
    json!({
        "revision": version.revision,
        "time": version.time.as_deref().or(writer.map(|entry| entry.text("/time"))),
        "manager": writer.map(|entry| entry.text("/manager")),
        "changed": before.as_ref().map(|before| changes::fields(before, &after)),
        "before": before.as_ref().map(|before| changes::yaml(before, None, reveal)),
        "yaml": changes::yaml(&after, before.as_ref(), reveal),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archive_adds_only_older_versions_of_the_same_object() {
        let version = |revision: i64, uid: &str, time: Option<&str>| Version {
            revision,
            time: time.map(str::to_owned),
            object: json!({"metadata": {"uid": uid}}),
        };
        let mut versions = vec![version(9, "new", None)];
        let archived = [(11, "new"), (9, "new"), (7, "new"), (3, "old")];
        merge(&mut versions, archived.map(|(revision, uid)| version(revision, uid, Some("noon"))).into());
        let merged: Vec<_> = versions.iter().map(|version| (version.revision, version.time.as_deref())).collect();
        assert_eq!(merged, [(9, Some("noon")), (7, Some("noon"))]);
    }
}
