//! The rows of each kind that the page shows, kept current by a list and a watch.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use api_client::{Client, Resource, Selection, WatchEvent};
use http::{Method, StatusCode};
use schema::{Object, ObjectExt as _};
use tokio::{sync::watch, time::sleep};

use crate::{
    error::Error,
    feeds::{Feeds, State},
    row::Row,
};

const PAGE_SIZE: &str = "500";
/// The pause before a list is repeated. For a user who may not watch, this is how often the rows change.
const RELIST_DELAY: Duration = Duration::from_secs(5);

/// By namespace and name.
type Rows = BTreeMap<(String, String), Arc<Row>>;

#[derive(Default)]
pub struct Tables(Feeds<Resource, Rows>);

impl Tables {
    /// The rows of a namespace, or of all if it is empty, sorted by namespace and name.
    pub async fn rows(&self, client: &Client, resource: &Resource, namespace: &str) -> Result<Vec<Arc<Row>>, Error> {
        let namespace = if resource.namespaced { namespace } else { "" };
        // A watch outlives the permission that opened it, so each read is authorized again by a list of one item.
        let probe = format!("{}?limit=1", resource.path(namespace, ""));
        client.clone().metadata_only().request_bytes(Method::GET, &probe, None).await?;

        let start = |state| follow(client.clone(), resource.clone(), namespace.to_owned(), state);
        let mut feed = self.0.get(resource, namespace, start);
        match feed.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(Ok(rows))) => {
                Ok(rows.values().filter(|row| namespace.is_empty() || row.id.namespace == namespace).cloned().collect())
            }
            Ok(Some(Err(error))) => Err(error.clone()),
            Ok(None) | Err(_) => Err(Error::new(StatusCode::GATEWAY_TIMEOUT, "the list did not complete")),
        }
    }
}

async fn follow(client: Client, resource: Resource, namespace: String, state: watch::Sender<State<Rows>>) {
    loop {
        match list(&client, &resource, &namespace).await {
            Ok((rows, version)) => {
                state.send_replace(Some(Ok(rows)));
                // Whatever ends the watch, the next list corrects the rows or reports the error.
                let _ = watch(&client, &resource, &namespace, version, &state).await;
            }
            Err(error) => drop(state.send_replace(Some(Err(error.into())))),
        }
        sleep(RELIST_DELAY).await;
    }
}

/// Unlike `Client::list`, this holds only one page of whole objects at a time.
async fn list(client: &Client, resource: &Resource, namespace: &str) -> Result<(Rows, String), api_client::Error> {
    let mut rows = Rows::new();
    let mut next = String::new();
    loop {
        let query = [("limit", PAGE_SIZE), ("continue", next.as_str())];
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
        let mut page = client.ask(Method::GET, &format!("{}?{query}", resource.path(namespace, "")), None).await?;
        for item in page["items"].as_array_mut().into_iter().flatten() {
            item["kind"] = resource.kind.as_ref().into();
            rows.insert(key(item), Arc::new(Row::new(resource, item)));
        }
        page.text("/metadata/continue").clone_into(&mut next);
        if next.is_empty() {
            return Ok((rows, page.resource_version().to_owned()));
        }
    }
}

async fn watch(
    client: &Client,
    resource: &Resource,
    namespace: &str,
    mut version: String,
    state: &watch::Sender<State<Rows>>,
) -> Result<Infallible, api_client::Error> {
    let selection = Selection::all().namespace(namespace);
    loop {
        let mut watcher = client.watch(resource, &selection, &version).await?;
        while let Some(event) = watcher.next().await {
            let (row, object) = match event? {
                WatchEvent::Added(object) | WatchEvent::Modified(object) => (Some(Row::new(resource, &object)), object),
                WatchEvent::Deleted(object) => (None, object),
                WatchEvent::Bookmark(bookmark) => {
                    version = bookmark;
                    continue;
                }
            };
            object.resource_version().clone_into(&mut version);
            state.send_modify(|state| {
                let Some(Ok(rows)) = state else { return };
                match row {
                    Some(row) => rows.insert(key(&object), Arc::new(row)),
                    None => rows.remove(&key(&object)),
                };
            });
        }
        // A server that is shutting down ends each new watch at once.
        sleep(Duration::from_secs(1)).await;
    }
}

fn key(object: &Object) -> (String, String) {
    (object.namespace().to_owned(), object.name().to_owned())
}
