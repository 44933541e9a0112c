//! One page of a table. Filtering and sorting happen here, so the browser's work does not grow with the cluster.

use std::{cmp::Reverse, sync::Arc};

use api_client::Resource;
use futures::future::join_all;
use schema::LabelSelector;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    error::Error,
    filter::RowFilter,
    labels,
    row::Row,
    state::Console,
    usage::{Filter, Source, Usage},
};

const PAGE_ROWS: usize = 50;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Query {
    /// One or more kinds, separated by commas.
    kinds: String,
    namespace: String,
    /// See [`RowFilter`].
    search: String,
    unhealthy: bool,
    /// A label selector.
    labels: String,
    /// Only the pods of this node.
    node: String,
    /// Only the events of this `Kind/name`.
    about: String,
    /// That object's uids, separated by commas.
    uids: String,
    sort: Sort,
    page: usize,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Sort {
    #[default]
    Status,
    Name,
    Age,
    Cpu,
    Memory,
}

pub async fn page(console: &Console, query: &Query) -> Result<Value, Error> {
    let selector = parse_selector(&query.labels)?;
    let kinds = query.kinds.split(',').map(|kind| async move {
        rows(console, &console.kinds.resolve(&console.client, kind).await?, &query.namespace).await
    });
    let mut found = Vec::new();
    let mut errors = Vec::new();
    let mut is_any_readable = false;
    for result in join_all(kinds).await {
        is_any_readable |= result.is_ok();
        match result {
            Ok(rows) => found.extend(rows),
            Err(error) => errors.push(error),
        }
    }
    if !is_any_readable {
        return Err(errors.swap_remove(0));
    }
    let search = RowFilter::parse(&query.search);
    found.retain(|row| {
        (!query.unhealthy || row.health.is_unhealthy())
            && labels::matches(&selector, &row.labels)
            && (query.node.is_empty() || row.cell("Node") == query.node)
            && (query.about.is_empty() || is_about(row, &query.about, &query.uids))
            && search.matches(row)
    });

    let usage = |row: &Row| current_usage(console, &query.namespace, row);
    // The bits of floats that are not negative sort as the floats do.
    let descending = |row: &Row, part: fn(Usage) -> f64| Reverse(usage(row).map(|usage| part(usage).to_bits()));
    match query.sort {
        Sort::Status => found.sort_by(|a, b| (a.health, position(a)).cmp(&(b.health, position(b)))),
        Sort::Name => found.sort_by(|a, b| position(a).cmp(&position(b))),
        Sort::Age => found.sort_by_key(|row| Reverse(row.time)),
        Sort::Cpu => found.sort_by_cached_key(|row| descending(row, |usage| usage.cpu)),
        Sort::Memory => found.sort_by_cached_key(|row| descending(row, |usage| usage.memory)),
    }
    let pages = found.len().div_ceil(PAGE_ROWS).max(1);
    let page = query.page.min(pages - 1);
    let shown = found.iter().skip(page * PAGE_ROWS).take(PAGE_ROWS).map(|row| {
        let mut shown = json!(**row);
        shown["usage"] = json!(usage(row));
        shown
    });
    let errors: Vec<String> = errors.into_iter().map(|error| error.message).collect();
    Ok(json!({"rows": shown.collect::<Value>(), "total": found.len(), "page": page, "pages": pages, "errors": errors}))
}

pub fn parse_selector(text: &str) -> Result<LabelSelector, Error> {
    LabelSelector::parse(text).map_err(|error| Error::bad_request(format!("label selector {text:?}: {error}")))
}

/// The rows of one kind, marked with the latest findings.
pub async fn rows(console: &Console, resource: &Resource, namespace: &str) -> Result<Vec<Arc<Row>>, Error> {
    let mut rows = console.tables.rows(&console.client, resource, namespace).await?;
    // A finding has no group. Like its link, it means the first kind of that name.
    if let Some(findings) = console.surveyor.latest(namespace)
        && console.kinds.resolve(&console.client, &resource.kind).await.is_ok_and(|first| first == *resource)
    {
        findings.mark(&resource.kind, &mut rows);
    }
    Ok(rows)
}

fn position(row: &Row) -> (&str, &str) {
    (&row.id.namespace, &row.id.name)
}

/// Compares without the group, which many controllers leave out of their events. The uid tells the object from a former
/// one of the same name. Some events have none, and a kubelet gives its node's name as the uid.
fn is_about(event: &Row, object: &str, uids: &str) -> bool {
    let (kind, name) = object.split_once('/').unwrap_or_default();
    let has_uid = uids.split(',').chain(["", name]).any(|uid| uid == event.about_uid);
    has_uid
        && event.about.as_ref().is_some_and(|about| about.name == name && about.kind.split('.').next() == Some(kind))
}

fn current_usage(console: &Console, scope: &str, row: &Row) -> Option<Usage> {
    let (namespace, name) = position(row);
    let (source, filter) = match row.id.kind.as_str() {
        "Node" => (Source::Nodes, Filter { namespace, name, selector: None }),
        "Pod" => (Source::Pods, Filter { namespace, name, selector: None }),
        _ => (Source::Pods, Filter { namespace, name: "", selector: Some(row.selector.as_ref()?) }),
    };
    // The plots report why there are no metrics.
    console.sampler.read(&console.client, source, scope, |samples| samples.current(&filter)).ok().flatten()
}
