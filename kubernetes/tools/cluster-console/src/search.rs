//! Finds objects of any kind.
//!
//! The common kinds are searched in their tables, which are in memory and have columns such as images and addresses.
//! The others are listed as metadata for each search: that needs no watch for each kind, and reads no Secret's data.

use std::{sync::Arc, time::Duration};

use api_client::{
    Resource, Selection,
    resource::{
        CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, INGRESSES, JOBS, NAMESPACES, NODES, PERSISTENT_VOLUME_CLAIMS, PODS,
        SERVICES, STATEFUL_SETS,
    },
};
use futures::future::join_all;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{sync::Semaphore, time::timeout};

use crate::{error::Error, filter::RowFilter, kinds, list, row::Row, state::Console};

const ROWS_MAX: usize = 50;
const CONCURRENT_LISTS_MAX: usize = 8;
/// An aggregated API or a conversion webhook that hangs must not hold back the other kinds.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

/// Equally good matches are shown in this order, so that a workload is not buried under its pods.
static COMMON_KINDS: [Resource; 11] = [
    NAMESPACES,
    NODES,
    DEPLOYMENTS,
    STATEFUL_SETS,
    DAEMON_SETS,
    CRON_JOBS,
    SERVICES,
    INGRESSES,
    PERSISTENT_VOLUME_CLAIMS,
    JOBS,
    PODS,
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Query {
    namespace: String,
    /// See [`RowFilter`].
    text: String,
    /// Searches the other kinds instead of the common ones.
    others: bool,
}

pub async fn search(console: &Console, query: &Query) -> Result<Value, Error> {
    let text = query.text.to_lowercase();
    if text.trim().is_empty() {
        return Err(Error::bad_request("the search has no words"));
    }
    let resources = if query.others {
        let mut all = console.kinds.refresh(&console.client).await?;
        // Events are many, and named after their objects.
        all.retain(|resource| !COMMON_KINDS.contains(resource) && resource.kind != "Event");
        all
    } else {
        COMMON_KINDS.to_vec()
    };
    let filter = RowFilter::parse(&query.text);
    let permits = Semaphore::new(CONCURRENT_LISTS_MAX);
    let lists = join_all(resources.iter().map(|resource| matches(console, query, &filter, resource, &permits)));
    let lists = lists.await;
    let mut found = Vec::<Arc<Row>>::new();
    let mut forbidden = Vec::new();
    let mut errors = Vec::new();
    for (resource, rows) in resources.iter().zip(lists) {
        match rows {
            Ok(rows) => found.extend(rows),
            Err(error) if error.is_forbidden() => forbidden.push(kinds::name(resource)),
            Err(error) => errors.push(format!("{}: {error}", kinds::name(resource))),
        }
    }
    found.sort_by_cached_key(|row| rank(&row.id.name, &text));
    let rows: Value = found.iter().take(ROWS_MAX).map(|row| json!(**row)).collect();
    Ok(json!({"rows": rows, "total": found.len(), "forbidden": forbidden, "errors": errors}))
}

/// The objects of one kind that pass the filter.
async fn matches(
    console: &Console,
    query: &Query,
    filter: &RowFilter,
    resource: &Resource,
    permits: &Semaphore,
) -> Result<Vec<Arc<Row>>, Error> {
    if !query.others {
        let mut rows = list::rows(console, resource, &query.namespace).await?;
        rows.retain(|row| filter.matches(row));
        return Ok(rows);
    }
    let _permit = permits.acquire().await;
    let selection = Selection::all().namespace(query.namespace.as_str());
    let listed = console.client.list_metadata_as(resource, &selection, |object| {
        let metadata = &object.metadata;
        let labels = metadata.labels.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let row = Row::without_status(resource, metadata.namespace.as_str(), metadata.name.as_str(), labels);
        filter.matches(&row).then(|| Arc::new(row))
    });
    match timeout(LIST_TIMEOUT, listed).await {
        Ok(rows) => Ok(rows?.into_iter().flatten().collect()),
        Err(_) => Err(Error::new(StatusCode::GATEWAY_TIMEOUT, "the list timed out")),
    }
}

/// The best match has the lowest rank: a word is the name, starts it, is in it, or is only in another column.
fn rank(name: &str, text: &str) -> u8 {
    let name = name.to_lowercase();
    let of_word = |word: &str| match name.find(word) {
        Some(0) if name.len() == word.len() => 0,
        Some(0) => 1,
        Some(_) => 2,
        None => 3,
    };
    text.split_whitespace().map(of_word).min().unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closer_names_rank_first() {
        assert_eq!(["Web", "web-1", "old-web", "db"].map(|name| rank(name, "shop web")), [0, 1, 2, 3]);
    }
}
