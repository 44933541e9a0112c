//! Scheduler extenders: HTTP services that filter nodes, score them or bind pods (upstream's `extender.go`).

use std::{collections::HashSet, io, path::PathBuf, sync::Arc, time::Duration};

use api_client::{BoxError, ClientConfig, Trust};
use api_types::{
    ApiObject, Json,
    core::{Node, Pod},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{Request, StatusCode, header};
use http_client::{Client, parse_url, read_body, without_password};
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::framework::MAX_NODE_SCORE;

/// The highest score that an extender gives.
const MAX_EXTENDER_PRIORITY: i64 = 10;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many bytes a response may have, beyond twice the size of its request. A filter may return all nodes.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

#[derive(Clone)]
pub struct Extender {
    pub url: String,
    client: Client,
    filter_verb: String,
    prioritize_verb: String,
    bind_verb: String,
    weight: i64,
    /// Whether the extender caches nodes itself, and so gets only their names.
    is_node_cache_capable: bool,
    /// Whether scheduling continues without the extender if a call fails.
    pub(crate) is_ignorable: bool,
    /// The extender is called only for pods that use one of these resources, or for all pods if there are none.
    managed_resources: Vec<String>,
    timeout: Duration,
}

/// An entry of `extenders` in the configuration file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ExtenderConfigError {
    #[error("extenders: {field} {}: {source}", path.display())]
    ReadFile { field: &'static str, path: PathBuf, source: io::Error },
    #[error("extenders: preemptVerb is not supported")]
    PreemptVerb,
    #[error("extenders: tlsConfig.{0} is not valid base64")]
    InlineData(&'static str),
    #[error("extenders: urlPrefix: {0}")]
    Url(#[from] http_client::Error),
    #[error("extenders: {0}")]
    Connect(#[from] api_client::Error),
}

/// A call to an extender failed.
#[derive(Debug, thiserror::Error)]
pub enum ExtenderError {
    /// The `Error` field of the extender's response.
    #[error("{0}")]
    Reported(String),
    #[error("failed {verb} with extender at URL {url}/{verb}, {source}")]
    Request { url: String, verb: String, source: BoxError },
    #[error("extender at URL {url}/{verb} did not answer in time")]
    Timeout { url: String, verb: String },
}

/// Go's decoder ignores the case of field names, so extenders answer with `NodeNames`, `nodeNames` or `nodenames`.
fn lowercase_fields(response: Value) -> Value {
    match response {
        Value::Array(items) => items.into_iter().map(lowercase_fields).collect(),
        Value::Object(fields) => fields.into_iter().map(|(name, value)| (name.to_lowercase(), value)).collect(),
        other => other,
    }
}

/// Builds the HTTP client from an extender's `tlsConfig`.
fn client(config: &Value) -> Result<Client, ExtenderConfigError> {
    let tls = &config["tlsConfig"];
    let text = |field: &str| tls[field].as_str().filter(|text| !text.is_empty());
    let read = |data: &'static str, field: &'static str| {
        if let Some(encoded) = text(data) {
            return BASE64_STANDARD.decode(encoded).map(Some).map_err(|_| ExtenderConfigError::InlineData(data));
        }
        let Some(path) = text(field) else { return Ok(None) };
        let error = |source| ExtenderConfigError::ReadFile { field, path: path.into(), source };
        std::fs::read(path).map(Some).map_err(error)
    };
    let authorities = read("caData", "caFile")?;
    let identity = read("certData", "certFile")?.zip(read("keyData", "keyFile")?);
    let connection = ClientConfig {
        trust: Trust { authorities, identity },
        insecure_skip_tls_verify: tls.flag("/insecure"),
        tls_server_name: text("serverName").map(str::to_owned),
        ..ClientConfig::default()
    };
    Ok(Client::new(connection.http_settings()?))
}

impl Extender {
    /// Builds an extender from an entry of `extenders` in a `KubeSchedulerConfiguration`.
    pub fn from_config(config: &Value) -> Result<Self, ExtenderConfigError> {
        let url = config.text("/urlPrefix").trim_end_matches('/').to_owned();
        parse_url(&url)?;
        if !config.text("/preemptVerb").is_empty() {
            return Err(ExtenderConfigError::PreemptVerb);
        }
        let resources = config.items("/managedResources").iter().map(|resource| resource.text("/name").to_owned());
        Ok(Self {
            client: client(config)?,
            filter_verb: config.text("/filterVerb").to_owned(),
            prioritize_verb: config.text("/prioritizeVerb").to_owned(),
            bind_verb: config.text("/bindVerb").to_owned(),
            weight: config.int("/weight").unwrap_or(1),
            is_node_cache_capable: config.flag("/nodeCacheCapable"),
            is_ignorable: config.flag("/ignorable"),
            managed_resources: resources.collect(),
            timeout: match schema::time::parse_duration(config.text("/httpTimeout")).map(u64::try_from) {
                Some(Ok(nanos @ 1..)) => Duration::from_nanos(nanos),
                _ => DEFAULT_TIMEOUT,
            },
            url,
        })
    }

    /// Whether the extender is called for this pod (upstream's `IsInterested`).
    pub(crate) fn is_interested_in(&self, pod: &Pod) -> bool {
        let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
        let mut lists = containers.flat_map(|container| [&container.resources.requests, &container.resources.limits]);
        self.managed_resources.is_empty()
            || lists.any(|list| self.managed_resources.iter().any(|name| list.contains_key(name)))
    }

    /// Whether the extender binds pods in place of the scheduler.
    pub(crate) fn binds(&self) -> bool {
        !self.bind_verb.is_empty()
    }

    /// Keeps only the nodes that the extender accepts. Returns its reason for each rejected node.
    pub(crate) async fn filter_nodes(
        &self,
        pod: &Pod,
        nodes: &mut Vec<Arc<Node>>,
    ) -> Result<Vec<String>, ExtenderError> {
        if self.filter_verb.is_empty() {
            return Ok(Vec::new());
        }
        let response = match self.send(&self.filter_verb, &self.arguments(pod, nodes)).await {
            Err(_) if self.is_ignorable => return Ok(Vec::new()),
            response => response?,
        };
        let accepted: HashSet<&str> = match response["nodenames"].as_array() {
            Some(names) if self.is_node_cache_capable => names.iter().filter_map(Value::as_str).collect(),
            _ => response.items("/nodes/items").iter().map(ObjectExt::name).collect(),
        };
        nodes.retain(|node| accepted.contains(node.name()));
        let failed = ["/failedandunresolvablenodes", "/failednodes"].into_iter().filter_map(|list| response.map(list));
        Ok(failed.flatten().map(|(_, reason)| reason.as_str().unwrap_or("").to_owned()).collect())
    }

    /// Returns node names with weighted scores. As upstream, a failed call adds no scores.
    pub(crate) async fn score_nodes(&self, pod: &Pod, nodes: &[Arc<Node>]) -> Vec<(String, i64)> {
        if self.prioritize_verb.is_empty() {
            return Vec::new();
        }
        let response = self.send(&self.prioritize_verb, &self.arguments(pod, nodes)).await.unwrap_or_default();
        let factor = self.weight * (MAX_NODE_SCORE / MAX_EXTENDER_PRIORITY);
        let score = |entry: &Value| (entry.text("/host").to_owned(), entry.int("/score").unwrap_or(0) * factor);
        response.items("").iter().map(score).collect()
    }

    pub(crate) async fn bind_pod(&self, pod: &Pod, node_name: &str) -> Result<(), ExtenderError> {
        let arguments =
            json!({"PodName": pod.name(), "PodNamespace": pod.namespace(), "PodUID": pod.uid(), "Node": node_name});
        self.send(&self.bind_verb, &arguments).await.map(drop)
    }

    /// Upstream's `ExtenderArgs`.
    fn arguments(&self, pod: &Pod, nodes: &[Arc<Node>]) -> Value {
        let mut arguments = json!({"Pod": pod.to_json(), "Nodes": null, "NodeNames": null});
        if self.is_node_cache_capable {
            arguments["NodeNames"] = nodes.iter().map(|node| node.name()).collect();
        } else {
            arguments["Nodes"]["metadata"] = json!({});
            arguments["Nodes"]["items"] = nodes.iter().map(|node| node.to_json()).collect();
        }
        arguments
    }

    async fn send(&self, verb: &str, arguments: &Value) -> Result<Value, ExtenderError> {
        let url = || without_password(&self.url);
        match tokio::time::timeout(self.timeout, self.post(verb, arguments)).await {
            Ok(Ok(response)) => match lowercase_fields(response) {
                response if response.text("/error").is_empty() => Ok(response),
                response => Err(ExtenderError::Reported(response.text("/error").to_owned())),
            },
            Ok(Err(source)) => Err(ExtenderError::Request { url: url(), verb: verb.into(), source }),
            Err(_) => Err(ExtenderError::Timeout { url: url(), verb: verb.into() }),
        }
    }

    async fn post(&self, verb: &str, arguments: &Value) -> Result<Value, BoxError> {
        let body = arguments.to_string();
        let bytes_max = RESPONSE_BYTES_MAX + 2 * body.len();
        let request = Request::post(parse_url(&format!("{}/{verb}", self.url))?);
        let request = request.header(header::CONTENT_TYPE, "application/json").body(body.into())?;
        let response = read_body(self.client.send(request).await?, bytes_max).await?;
        if response.status() != StatusCode::OK {
            return Err(format!("code {}", response.status().as_u16()).into());
        }
        // Go's decoder ignores what follows the first value.
        Ok(serde_json::Deserializer::from_slice(response.body())
            .into_iter()
            .next()
            .ok_or("the response is empty")??)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extender() -> Extender {
        let config = json!({
            "urlPrefix": "http://127.0.0.1:1/x/",
            "filterVerb": "filter",
            "managedResources": [{"name": "example.com/gpu"}],
            "httpTimeout": "2s",
        });
        Extender::from_config(&config).unwrap()
    }

    fn decode(pod: &Value, nodes: &[Value]) -> (Pod, Vec<Arc<Node>>) {
        (Pod::from_json(pod).unwrap(), nodes.iter().map(|node| Arc::new(Node::from_json(node).unwrap())).collect())
    }

    #[test]
    fn an_extender_is_interested_only_in_pods_with_its_resources() {
        let extender = extender();
        assert_eq!(extender.timeout, Duration::from_secs(2));
        let is_interested = |name: &str| {
            let pod = json!({"spec": {"containers": [{"resources": {"limits": {name: "1"}}}]}});
            extender.is_interested_in(&Pod::from_json(&pod).unwrap())
        };
        assert!(is_interested("example.com/gpu") && !is_interested("cpu"));
        assert!(Extender::from_config(&json!({"urlPrefix": "ftp://x"})).is_err());
    }

    #[test]
    fn an_extender_receives_unknown_fields() {
        let object = json!({"metadata": {"name": "x"}, "spec": {"future": 1}});
        let (pod, nodes) = decode(&object, std::slice::from_ref(&object));
        let arguments = extender().arguments(&pod, &nodes);
        assert_eq!(arguments["Pod"]["spec"]["future"], 1);
        assert_eq!(arguments["Nodes"]["items"][0]["spec"]["future"], 1);
    }

    #[test]
    fn tls_settings_may_be_inline() {
        let with = |tls: Value| Extender::from_config(&json!({"urlPrefix": "https://a.invalid", "tlsConfig": tls}));
        with(json!({"insecure": true, "serverName": "b.invalid"})).unwrap();
        let error = with(json!({"caData": BASE64_STANDARD.encode("text")})).err().unwrap();
        assert!(error.to_string().contains("no valid PEM certificate"), "{error}");
    }

    /// An extender that answers one request, after a redirect.
    async fn answering(response: Value) -> Extender {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        host::task::spawn(async move {
            let (mut first, _) = listener.accept().await.unwrap();
            first.read_u8().await.unwrap();
            let redirect = "HTTP/1.1 307 X\r\nlocation: /new\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
            first.write_all(redirect.as_bytes()).await.unwrap();
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            let body = response.to_string();
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.write_all(response.as_bytes()).await.unwrap();
            let _ = stream.read_to_end(&mut Vec::new()).await;
        });
        let config = json!({"urlPrefix": url, "filterVerb": "f", "prioritizeVerb": "p", "httpTimeout": "60s"});
        Extender::from_config(&config).unwrap()
    }

    #[tokio::test]
    async fn the_fields_of_a_response_may_have_any_case() {
        let node = json!({"metadata": {"name": "n"}});
        let (pod, mut nodes) = decode(&json!({}), std::slice::from_ref(&node));
        for field in ["Nodes", "nodes"] {
            let extender = answering(json!({field: {"items": [node]}, "failedNodes": {"m": "full"}})).await;
            assert_eq!(extender.filter_nodes(&pod, &mut nodes).await.unwrap(), ["full"]);
            assert_eq!(nodes.len(), 1);
        }
        let extender = answering(json!([{"host": "n", "Score": 3}])).await;
        assert_eq!(extender.score_nodes(&pod, &nodes).await, [("n".to_owned(), 30)]);
        assert!(answering(json!({"error": "no"})).await.bind_pod(&pod, "n").await.is_err());
    }
}
