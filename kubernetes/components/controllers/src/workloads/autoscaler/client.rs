//! Reads the resource, custom and external metrics APIs (`podautoscaler/metrics/client.go`). Extension servers serve
//! them, so they have no generated types. All values are in thousandths.

use std::{collections::BTreeMap, sync::Arc};

use api_types::{Str, autoscaling::MetricIdentifier};
use schema::{Quantity, SelectorError, time::parse_duration};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use time::{Duration, OffsetDateTime};

use crate::{
    objects::discovery,
    runner::{Read, Stop, View},
};

const CUSTOM_GROUP: &str = "custom.metrics.k8s.io";

/// The window of a custom metric that does not state one.
const DEFAULT_WINDOW_SECONDS: i64 = 60;

#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("unable to fetch metrics from {api} metrics API: {source}")]
    Request { api: &'static str, source: Arc<api_client::Error> },
    #[error("unable to fetch metrics from {api} metrics API: {source}")]
    Decode { api: &'static str, source: serde_json::Error },
    /// The response has no Status, so this is the message that client-go makes up.
    #[error(
        "unable to fetch metrics from resource metrics API: \
         the server could not find the requested resource (get pods.metrics.k8s.io)"
    )]
    NoMetricsServer,
    #[error("unable to fetch metrics from custom metrics API: no custom metrics API ({CUSTOM_GROUP}) registered")]
    NoCustomMetricsServer,
    #[error("no metrics returned from {api} metrics API")]
    Empty { api: &'static str },
    #[error(transparent)]
    Selector(#[from] SelectorError),
}

/// The outer error means that the request has not been sent yet.
type Fetched<T> = Result<Result<T, FetchError>, Stop>;

#[derive(Default)]
pub struct PodMetric {
    pub value: i64,
    pub timestamp: Option<OffsetDateTime>,
    pub window: Duration,
}

/// By pod name.
pub type PodMetricsInfo = BTreeMap<Str, PodMetric>;

#[derive(Deserialize)]
struct MetricsList<T> {
    items: Option<Vec<T>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Named {
    name: String,
}

/// A quantity in thousandths. A malformed one invalidates only its own item.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(from = "Value")]
struct Milli(Option<i64>);

impl From<Value> for Milli {
    fn from(value: Value) -> Self {
        Self(value.as_str().and_then(|text| text.parse::<Quantity>().ok()).map(|quantity| quantity.milli_value()))
    }
}

/// From `metrics.k8s.io/v1beta1`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PodMetrics {
    metadata: Named,
    timestamp: Option<String>,
    window: Option<String>,
    containers: Option<Vec<ContainerMetrics>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ContainerMetrics {
    name: String,
    usage: Option<BTreeMap<String, Milli>>,
}

/// From `custom.metrics.k8s.io`, `v1beta1` or `v1beta2`. Of an external metric only `value` is used.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct MetricValue {
    described_object: Named,
    timestamp: Option<String>,
    #[serde(alias = "window")]
    window_seconds: Option<i64>,
    value: Milli,
}

pub struct MetricsClient<'a> {
    pub view: &'a View,
    pub namespace: &'a str,
    /// Selects the target's pods.
    pub pod_selector: &'a str,
}

impl MetricsClient<'_> {
    /// The usage of each pod, or of one container in each pod.
    pub fn resource_metric(&self, resource: &str, container: Option<&str>) -> Fetched<PodMetricsInfo> {
        let query = encode(&[("labelSelector", self.pod_selector)]);
        let path = format!("/apis/metrics.k8s.io/v1beta1/namespaces/{}/pods?{query}", self.namespace);
        let usage = |pod: PodMetrics| {
            let containers = pod.containers?.into_iter().filter(|one| container.is_none_or(|name| one.name == name));
            let values: Vec<_> = containers.map(|one| one.usage?.get(resource)?.0).collect::<Option<_>>()?;
            let metric = PodMetric {
                value: values.iter().sum(),
                timestamp: pod.timestamp.as_deref().and_then(schema::time::parse),
                window: Duration::nanoseconds(pod.window.as_deref().and_then(parse_duration).unwrap_or(0)),
            };
            (!values.is_empty()).then(|| (pod.metadata.name.into(), metric))
        };
        Ok(match self.list("resource", path)? {
            Ok(pods) => Ok(pods.into_iter().filter_map(usage).collect()),
            Err(FetchError::Request { source, .. }) if source.is_not_found() => Err(FetchError::NoMetricsServer),
            Err(error) => Err(error),
        })
    }

    /// A custom metric of each pod.
    pub fn pods_metric(&self, metric: &MetricIdentifier) -> Fetched<PodMetricsInfo> {
        let by_pod = |item: MetricValue| {
            let metric = PodMetric {
                value: item.value.0?,
                timestamp: item.timestamp.as_deref().and_then(schema::time::parse),
                window: Duration::seconds(item.window_seconds.unwrap_or(DEFAULT_WINDOW_SECONDS)),
            };
            Some((item.described_object.name.into(), metric))
        };
        let items = self.custom("pods/*", metric, &[("labelSelector", self.pod_selector)])?;
        Ok(items.map(|items| items.into_iter().filter_map(by_pod).collect()))
    }

    /// A custom metric of one object. `resource` includes the group.
    pub fn object_metric(&self, metric: &MetricIdentifier, resource: &str, name: &str) -> Fetched<i64> {
        // A namespace's metrics have their own path. Whatever the name, an autoscaler reads only its own namespace's.
        let object = if resource == "namespaces" { "metrics".to_owned() } else { format!("{resource}/{name}") };
        let items = self.custom(&object, metric, &[])?;
        Ok(items.map(|items| items.first().and_then(|item| item.value.0).unwrap_or(0)))
    }

    /// The sum of all series that match.
    pub fn external_metric(&self, metric: &MetricIdentifier) -> Fetched<i64> {
        let query = match query(&[], "labelSelector", metric) {
            Ok(query) => query,
            Err(error) => return Ok(Err(error)),
        };
        let namespace = self.namespace;
        let name = &metric.name;
        let path = format!("/apis/external.metrics.k8s.io/v1beta1/namespaces/{namespace}/{name}?{query}");
        let items = self.list::<MetricValue>("external", path)?;
        Ok(items.map(|items| items.iter().filter_map(|item| item.value.0).fold(0, i64::saturating_add)))
    }

    fn custom(&self, objects: &str, metric: &MetricIdentifier, pairs: &[(&str, &str)]) -> Fetched<Vec<MetricValue>> {
        let query = match query(pairs, "metricLabelSelector", metric) {
            Ok(query) => query,
            Err(error) => return Ok(Err(error)),
        };
        let namespace = self.namespace;
        let name = &metric.name;
        let versions = match discovery::versions_of(self.view, CUSTOM_GROUP)? {
            Ok(versions) => versions,
            Err(source) => return Ok(Err(FetchError::Request { api: "custom", source })),
        };
        match versions.iter().find(|version| version.ends_with("/v1beta1") || version.ends_with("/v1beta2")) {
            Some(version) => {
                self.list("custom", format!("/apis/{version}/namespaces/{namespace}/{objects}/{name}?{query}"))
            }
            None => Ok(Err(FetchError::NoCustomMetricsServer)),
        }
    }

    /// An empty list is an error.
    fn list<T: DeserializeOwned>(&self, api: &'static str, path: String) -> Fetched<Vec<T>> {
        let response = self.view.read(Read::json(path))?.map_err(|source| FetchError::Request { api, source });
        Ok(response.and_then(|body| {
            let list = MetricsList::deserialize(&*body).map_err(|source| FetchError::Decode { api, source })?;
            list.items.filter(|items| !items.is_empty()).ok_or(FetchError::Empty { api })
        }))
    }
}

/// `pairs`, followed by the metric's selector as `parameter` unless it selects everything.
fn query(pairs: &[(&str, &str)], parameter: &str, metric: &MetricIdentifier) -> Result<String, FetchError> {
    let selector = match &metric.selector {
        Some(selector) => selector.to_selector()?.to_string(),
        None => String::new(),
    };
    let mut pairs = pairs.to_vec();
    if !selector.is_empty() {
        pairs.push((parameter, &selector));
    }
    Ok(encode(&pairs))
}

fn encode(pairs: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish()
}
