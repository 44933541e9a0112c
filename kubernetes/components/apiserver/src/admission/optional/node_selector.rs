//! The PodNodeSelector plugin: restricts pods to the nodes that their namespace selects.

use std::collections::HashMap;

use schema::{Encoding, ObjectExt, Strictness, codec::decode_untyped};
use serde_json::{Map, Value};

use super::namespaces::namespace;
use crate::{
    admission::cluster::Cluster,
    admission::error::ConfigError,
    api::{Attributes, Status},
};

const ANNOTATION: &str = "scheduler.alpha.kubernetes.io/node-selector";
const CONFIG_FIELD: &str = "podNodeSelectorPluginConfig";
const DEFAULT: &str = "clusterDefaultNodeSelector";

type Labels = Map<String, Value>;

/// The allowed node selector labels by namespace. The [`DEFAULT`] entry is the selector of unannotated namespaces.
#[derive(Default)]
pub struct NodeSelectors(HashMap<String, Labels>);

impl NodeSelectors {
    pub fn read(text: &[u8]) -> Result<NodeSelectors, ConfigError> {
        let read = decode_untyped(text, Encoding::Yaml, Strictness::Strict)?.object;
        let all = read[CONFIG_FIELD].as_object().ok_or(ConfigError::MissingField(CONFIG_FIELD))?;
        let all = all.iter().map(|(name, text)| match text {
            Value::Null | Value::String(_) => Ok((name.clone(), labels(text.as_str().unwrap_or(""))?)),
            _ => Err(ConfigError::SelectorNotString(name.clone())),
        });
        all.collect::<Result<_, ConfigError>>().map(NodeSelectors)
    }
}

fn labels(text: &str) -> Result<Labels, ConfigError> {
    let label = |label: &str| match label.split_once('=') {
        Some((key, value)) => Ok((key.trim().to_owned(), value.trim().into())),
        None => Err(ConfigError::Selector(label.to_owned())),
    };
    text.split_terminator(',').map(label).collect()
}

/// Merges the node selectors of pod and namespace. Fails if they conflict or use labels that are not allowed.
pub async fn merged(cluster: &Cluster, attributes: &Attributes) -> Result<Labels, Status> {
    let NodeSelectors(settings) = &cluster.settings.node_selectors;
    let mut all = match namespace(cluster, attributes).await?.annotation(ANNOTATION) {
        Some(text) => labels(text).map_err(|why| Status::new(500, "", why.to_string()))?,
        None => settings.get(DEFAULT).cloned().unwrap_or_default(),
    };
    for (key, value) in attributes.object["spec"]["nodeSelector"].as_object().into_iter().flatten() {
        if all.insert(key.clone(), value.clone()).is_some_and(|other| other != *value) {
            return Err(
                attributes.forbidden("pod node label selector conflicts with its namespace node label selector")
            );
        }
    }
    let allowed = settings.get(&attributes.namespace).filter(|allowed| !allowed.is_empty());
    if allowed.is_some_and(|allowed| all.iter().any(|(key, value)| allowed.get(key) != Some(value))) {
        return Err(attributes.forbidden("pod node label selector labels conflict with its namespace whitelist"));
    }
    Ok(all)
}
