//! The data of a plot: samples of usage, and the present capacity that they are drawn against.

use std::{sync::Arc, time::Duration};

use api_client::{
    Resource,
    resource::{NODES, PODS},
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    error::Error,
    labels, list,
    row::Row,
    state::Console,
    usage::{Filter, Source, Usage},
};

/// The samples are sent without the capacity while a list is slow, as in a large cluster or without a quorum.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// What is added up. Empty fields select all.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Query {
    /// Nodes instead of pods.
    nodes: bool,
    namespace: String,
    name: String,
    /// A label selector for pods.
    labels: String,
}

/// `capacity` is what nodes offer to pods, or the limits of pods. It and `requests` are null if they cannot be read.
pub async fn plot(console: &Console, query: &Query) -> Result<Value, Error> {
    let selector = list::parse_selector(&query.labels)?;
    let (source, namespace) = if query.nodes { (Source::Nodes, "") } else { (Source::Pods, query.namespace.as_str()) };
    let filter = Filter { namespace, name: &query.name, selector: Some(&selector) };
    let points = console.sampler.read(&console.client, source, namespace, |samples| samples.points(&filter))?;

    let is_named = |name: &str| query.name.is_empty() || query.name == name;
    let mut pods = rows(console, &PODS, namespace).await;
    if let Some(pods) = &mut pods {
        pods.retain(|pod| match source {
            Source::Nodes => is_named(pod.cell("Node")),
            Source::Pods => is_named(&pod.id.name) && labels::matches(&selector, &pod.labels),
        });
    }
    let requests = pods.as_deref().map(|pods| sum(pods, |pod| Some(pod.reservation?.requests)));
    let capacity = if query.nodes {
        let nodes = rows(console, &NODES, "").await;
        nodes.map(|nodes| sum(&nodes, |node| node.allocatable.filter(|_| is_named(&node.id.name))))
    } else {
        pods.map(|pods| sum(&pods, |pod| Some(pod.reservation?.limits)))
    };
    Ok(json!({"points": points, "requests": requests, "capacity": capacity}))
}

async fn rows(console: &Console, resource: &Resource, namespace: &str) -> Option<Vec<Arc<Row>>> {
    timeout(LIST_TIMEOUT, console.tables.rows(&console.client, resource, namespace)).await.ok()?.ok()
}

fn sum(rows: &[Arc<Row>], part: impl Fn(&Row) -> Option<Usage>) -> Usage {
    rows.iter().map(Arc::as_ref).filter_map(part).sum()
}
