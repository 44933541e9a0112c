//! Programs beside the scheduler that have a say, by HTTP (`extender.go`).

use std::time::Duration;

use api_client::{Client, Trust};
use http::Method;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use crate::node_scores::BEST;

/// The best score that an extender gives.
const BEST_OF_EXTENDER: i64 = 10;

#[derive(Clone)]
pub struct Extender {
    pub url: String,
    client: Client,
    filter: String,
    prioritize: String,
    bind: String,
    weight: i64,
    /// It knows the nodes itself: their names are enough.
    knows_nodes: bool,
    /// Whether to go on without it if it fails.
    is_ignorable: bool,
    /// It looks after pods that ask for one of these; after all if there are none.
    resources: Vec<String>,
    patience: Duration,
}

impl Extender {
    /// By an entry of the configuration file.
    pub fn read(config: &Value) -> Result<Self, String> {
        let url = config.text("/urlPrefix").trim_end_matches('/').to_owned();
        let tls = &config["tlsConfig"];
        let read = |field: &str| match tls[field].as_str().filter(|path| !path.is_empty()) {
            Some(path) => std::fs::read(path).map(Some).map_err(|error| format!("extenders: {field} {path}: {error}")),
            None => Ok(None),
        };
        let trust = Trust { authorities: read("caFile")?, identity: read("certFile")?.zip(read("keyFile")?) };
        if !config.text("/preemptVerb").is_empty() {
            return Err("extenders: preemptVerb is not supported".into());
        }
        let is_set = |field: &&str| tls[*field] == true || tls[*field].as_str().is_some_and(|text| !text.is_empty());
        let unsupported = ["insecure", "serverName", "certData", "keyData", "caData"].into_iter().find(is_set);
        if let Some(field) = unsupported.filter(|_| url.starts_with("https:")) {
            return Err(format!("extenders: tlsConfig.{field} is not supported; use caFile, certFile and keyFile"));
        }
        let client = Client::connect(&url, &trust, None).map_err(|error| format!("extenders: {error}"))?;
        let patience = schema::time::parse_duration(config.text("/httpTimeout")).unwrap_or(0);
        let resources = config.items("/managedResources").iter().map(|resource| resource.text("/name").to_owned());
        Ok(Self {
            client,
            filter: config.text("/filterVerb").to_owned(),
            prioritize: config.text("/prioritizeVerb").to_owned(),
            bind: config.text("/bindVerb").to_owned(),
            weight: config.int("/weight").unwrap_or(1),
            knows_nodes: config.flag("/nodeCacheCapable"),
            is_ignorable: config.flag("/ignorable"),
            resources: resources.collect(),
            patience: match u64::try_from(patience) {
                Ok(0) | Err(_) => Duration::from_secs(5),
                Ok(nanos) => Duration::from_nanos(nanos),
            },
            url,
        })
    }

    pub fn is_interested(&self, pod: &Object) -> bool {
        let containers = pod.items("/spec/initContainers").iter().chain(pod.items("/spec/containers"));
        let mut asked = containers.flat_map(|container| {
            ["/resources/requests", "/resources/limits"].into_iter().filter_map(|list| container.map(list))
        });
        self.resources.is_empty() || asked.any(|list| self.resources.iter().any(|name| list.contains_key(name)))
    }

    pub fn binds(&self) -> bool {
        !self.bind.is_empty()
    }

    /// Leaves only the nodes that it accepts; gives the reasons for the others.
    pub async fn filter(&self, pod: &Object, nodes: &mut Vec<Object>) -> Result<Vec<String>, String> {
        if self.filter.is_empty() {
            return Ok(Vec::new());
        }
        let answer = match self.ask(&self.filter, &self.arguments(pod, nodes)).await {
            Ok(answer) if answer.text("/Error").is_empty() => answer,
            _ if self.is_ignorable => return Ok(Vec::new()),
            Ok(answer) => return Err(answer.text("/Error").to_owned()),
            Err(error) => return Err(error),
        };
        let names: Vec<&str> = match answer["NodeNames"].as_array() {
            Some(names) if self.knows_nodes => names.iter().filter_map(Value::as_str).collect(),
            _ => answer.items("/Nodes/items").iter().map(|node| node.name()).collect(),
        };
        nodes.retain(|node| names.contains(&node.name()));
        let lists = ["/FailedAndUnresolvableNodes", "/FailedNodes"].into_iter().filter_map(|list| answer.map(list));
        let reasons = lists.flatten().map(|(_, reason)| reason.as_str().unwrap_or("").to_owned());
        Ok(reasons.collect())
    }

    /// What it adds to the nodes' scores, by name. A failure adds nothing.
    pub async fn prioritize(&self, pod: &Object, nodes: &[Object]) -> Vec<(String, i64)> {
        if self.prioritize.is_empty() {
            return Vec::new();
        }
        let answer = self.ask(&self.prioritize, &self.arguments(pod, nodes)).await.unwrap_or_default();
        let score = |one: &Value| {
            (one.text("/Host").to_owned(), one.int("/Score").unwrap_or(0) * self.weight * (BEST / BEST_OF_EXTENDER))
        };
        answer.items("").iter().map(score).collect()
    }

    pub async fn bind(&self, pod: &Object, node: &str) -> Result<(), String> {
        let arguments = json!({
            "PodName": pod.name(),
            "PodNamespace": pod.namespace(),
            "PodUID": pod.uid(),
            "Node": node,
        });
        let answer = self.ask(&self.bind, &arguments).await?;
        if answer.text("/Error").is_empty() { Ok(()) } else { Err(answer.text("/Error").to_owned()) }
    }

    fn arguments(&self, pod: &Object, nodes: &[Object]) -> Value {
        if self.knows_nodes {
            let names: Vec<&str> = nodes.iter().map(|node| node.name()).collect();
            json!({"Pod": pod, "Nodes": null, "NodeNames": names})
        } else {
            json!({"Pod": pod, "Nodes": {"metadata": {}, "items": nodes}, "NodeNames": null})
        }
    }

    async fn ask(&self, verb: &str, arguments: &Value) -> Result<Value, String> {
        let path = format!("/{verb}");
        let answer = self.client.ask(Method::POST, &path, Some(arguments));
        match tokio::time::timeout(self.patience, answer).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => {
                let code = error.code().map_or_else(|| error.to_string(), |code| format!("code {code}"));
                Err(format!("failed {verb} with extender at URL {}/{verb}, {code}", self.url))
            }
            Err(_) => Err(format!("extender at URL {}/{verb} did not answer in time", self.url)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extender_may_care_for_some_pods_only() {
        let config = json!({
            "urlPrefix": "http://127.0.0.1:1/x/",
            "filterVerb": "filter",
            "managedResources": [{"name": "example.com/gpu"}],
            "httpTimeout": "2s",
        });
        let extender = Extender::read(&config).unwrap();
        assert_eq!(extender.patience, Duration::from_secs(2));
        let pod = |name: &str| json!({"spec": {"containers": [{"resources": {"limits": {name: "1"}}}]}});
        assert!(extender.is_interested(&pod("example.com/gpu")) && !extender.is_interested(&pod("cpu")));
        assert!(Extender::read(&json!({"urlPrefix": "ftp://x"})).is_err());
    }
}
