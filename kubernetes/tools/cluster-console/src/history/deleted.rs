//! Finds the last version of an object that no longer exists.
//!
//! Only a watch tells at which revision an object was deleted, and it must begin at a revision that is not compacted.

use std::time::Duration;

use api_client::{Selection, WatchEvent};
use schema::{FieldSelector, Object, ObjectExt as _};
use tokio::time::timeout;

use super::{Subject, revision_of};

/// A watch does not say when it has sent all past events, so it is left after a silence. The first deletion is waited
/// for longer than that of a later object with the same name.
const FIRST_SILENCE: Duration = Duration::from_secs(5);
const LATER_SILENCE: Duration = Duration::from_millis(500);

/// None if the API has no trace of the object.
pub async fn last_version(subject: &Subject<'_>) -> Result<Option<Object>, api_client::Error> {
    let deletion = match last_deletion(subject, oldest_revision(subject).await?).await {
        // kube-apiserver serves watches from a cache, which may begin later than the store.
        Err(error) if error.is_gone() => match oldest_in_message(&error.to_string()) {
            Some(oldest) => last_deletion(subject, oldest).await?,
            None => None,
        },
        deletion => deletion?,
    };
    let Some(deletion) = deletion else { return Ok(None) };
    match subject.list(Some(deletion - 1)).await {
        Err(error) if error.is_gone() => Ok(None),
        list => Ok(list?.items("/items").first().cloned()),
    }
}

/// The oldest revision that can be listed, by bisection.
async fn oldest_revision(subject: &Subject<'_>) -> Result<i64, api_client::Error> {
    let mut compacted = 0;
    let mut readable = revision_of(&subject.list(None).await?);
    while compacted + 1 < readable {
        let middle = i64::midpoint(compacted, readable);
        match subject.list(Some(middle)).await {
            Ok(_) => readable = middle,
            Err(error) if error.is_gone() => compacted = middle,
            Err(error) => return Err(error),
        }
    }
    Ok(readable)
}

/// The revision of the object's last deletion after `since`.
async fn last_deletion(subject: &Subject<'_>, since: i64) -> Result<Option<i64>, api_client::Error> {
    let name = FieldSelector::by_name(&subject.query.name).to_string();
    let selection = Selection::all().namespace(subject.query.namespace.as_str()).fields(name);
    let mut watcher = subject.console.client.watch(subject.resource, &selection, &since.to_string()).await?;
    let mut deletion = None;
    let mut silence = FIRST_SILENCE;
    // The object may be created again meanwhile, and change without end.
    let present = revision_of(&subject.list(None).await?);
    while let Ok(Some(event)) = timeout(silence, watcher.next()).await {
        match event? {
            WatchEvent::Deleted(object) => {
                deletion = Some(revision_of(&object));
                silence = LATER_SILENCE;
            }
            WatchEvent::Added(object) | WatchEvent::Modified(object) if revision_of(&object) <= present => {
                silence = FIRST_SILENCE;
            }
            WatchEvent::Bookmark(revision) if revision.parse().is_ok_and(|revision: i64| revision < present) => {}
            _ => break,
        }
    }
    Ok(deletion)
}

/// The second number of `too old resource version: 5 (1234)`.
fn oldest_in_message(message: &str) -> Option<i64> {
    message.rsplit_once('(')?.1.strip_suffix(')')?.parse().ok()
}
