//! Converts the kubelets' summaries to `NodeMetrics` and `PodMetrics`.

use std::collections::{BTreeSet, HashMap};

use api_client::{
    Client, Error, Selection,
    resource::{NODES, PODS},
};
use futures::future::join_all;
use http::Method;
use schema::{Object, ObjectExt as _};
use serde_json::{Value, json};

pub const ROOT: &str = "/apis/metrics.k8s.io/v1beta1";
/// The interval over which a kubelet averages CPU usage.
const WINDOW: &str = "10s";

/// Returns the object or list at a path below [`ROOT`], or `None` if it does not exist.
pub async fn get(client: &Client, path: &str, selection: Selection) -> Result<Option<Value>, Error> {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    Ok(match parts.as_slice() {
        [] => Some(resources()),
        ["nodes"] => Some(list("NodeMetricsList", nodes(client, &selection).await?)),
        ["nodes", name] => one(nodes(client, &selection.fields(format!("metadata.name={name}"))).await?),
        ["pods"] => Some(list("PodMetricsList", pods(client, &selection).await?)),
        ["namespaces", namespace, "pods"] => {
            Some(list("PodMetricsList", pods(client, &selection.namespace((*namespace).to_owned())).await?))
        }
        ["namespaces", namespace, "pods", name] => {
            one(pods(client, &selection.namespace((*namespace).to_owned()).fields(format!("metadata.name={name}")))
                .await?)
        }
        _ => None,
    })
}

fn resources() -> Value {
    let row = |name: &str, kind: &str, namespaced: bool| json!({"name": name, "singularName": "", "namespaced": namespaced, "kind": kind, "verbs": ["get", "list"]});
    json!({
        "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "metrics.k8s.io/v1beta1",
        "resources": [row("nodes", "NodeMetrics", false), row("pods", "PodMetrics", true)],
    })
}

fn list(kind: &str, items: Vec<Value>) -> Value {
    json!({"kind": kind, "apiVersion": "metrics.k8s.io/v1beta1", "metadata": {}, "items": items})
}

fn one(mut items: Vec<Value>) -> Option<Value> {
    items.pop()
}

async fn nodes(client: &Client, selection: &Selection) -> Result<Vec<Value>, Error> {
    let nodes = client.list(&NODES, selection).await?.items;
    let summaries = summaries(client, nodes.iter().map(|node| node.name().to_owned()).collect()).await;
    let metrics = nodes.iter().filter_map(|node| {
        let stats = &summaries.get(node.name())?["node"];
        let mut metrics = metrics("NodeMetrics", node, stats.text("/cpu/time"));
        metrics["usage"] = usage(stats)?;
        Some(metrics)
    });
    Ok(metrics.collect())
}

async fn pods(client: &Client, selection: &Selection) -> Result<Vec<Value>, Error> {
    let pods = client.list(&PODS, selection).await?.items;
    let names = pods.iter().map(|pod| pod.text("/spec/nodeName")).filter(|name| !name.is_empty());
    let summaries = summaries(client, names.map(str::to_owned).collect()).await;
    let stats: HashMap<&str, &Value> = summaries
        .values()
        .flat_map(|summary| summary.items("/pods"))
        .map(|pod| (pod.text("/podRef/uid"), pod))
        .collect();
    let metrics = pods.iter().filter_map(|pod| {
        let stats = stats.get(pod.uid())?;
        let containers = stats.items("/containers").iter();
        // A pod is left out until all its containers have a sample: a missing sample does not mean zero usage.
        let containers: Option<Vec<Value>> =
            containers.map(|container| Some(json!({"name": container["name"], "usage": usage(container)?}))).collect();
        let mut metrics = metrics("PodMetrics", pod, stats.text("/cpu/time"));
        metrics["containers"] = containers.filter(|containers| !containers.is_empty())?.into();
        Some(metrics)
    });
    Ok(metrics.collect())
}

/// Fetches the summaries by node name. Kubelets that do not respond are left out.
async fn summaries(client: &Client, nodes: BTreeSet<String>) -> HashMap<String, Value> {
    join_all(nodes.into_iter().map(|node| summary(client.clone(), node))).await.into_iter().flatten().collect()
}

async fn summary(client: Client, node: String) -> Option<(String, Value)> {
    let path = format!("{}/proxy/stats/summary", NODES.path("", &node));
    match client.ask(Method::GET, &path, None).await {
        Ok(summary) => Some((node, summary)),
        Err(error) => {
            tracing::warn!(node, %error, "a kubelet's summary could not be fetched");
            None
        }
    }
}

fn metrics(kind: &str, object: &Object, time: &str) -> Value {
    let mut metadata = json!({"name": object.name(), "creationTimestamp": time});
    for field in ["namespace", "labels"] {
        if !object["metadata"][field].is_null() {
            metadata[field] = object["metadata"][field].clone();
        }
    }
    json!({
        "kind": kind, "apiVersion": "metrics.k8s.io/v1beta1", "metadata": metadata, "timestamp": time, "window": WINDOW,
    })
}

fn usage(stats: &Value) -> Option<Value> {
    let (cpu, memory) = (stats.int("/cpu/usageNanoCores")?, stats.int("/memory/workingSetBytes")?);
    Some(json!({"cpu": format!("{cpu}n"), "memory": format!("{}Ki", memory / 1024)}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_in_quantities() {
        let stats = json!({"cpu": {"usageNanoCores": 1500}, "memory": {"workingSetBytes": 2048}});
        assert_eq!(usage(&stats), Some(json!({"cpu": "1500n", "memory": "2Ki"})));
        assert_eq!(usage(&json!({"memory": {"workingSetBytes": 2048}})), None);
    }
}
