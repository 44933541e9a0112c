//! The responses about one object: its YAML, its explanation, and a pod's logs.

use api_client::{Resource, resource::PODS};
use http::{Method, StatusCode};
use schema::{ObjectExt as _, changes};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    error::Error,
    kinds, pod,
    row::{Reference, Row},
    state::Console,
};

const LOG_LINES: &str = "1000";
const LOG_BYTES_MAX: usize = 4 << 20;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Query {
    kind: String,
    pub namespace: String,
    pub name: String,
    /// Asks for the values of a Secret.
    pub reveal: bool,
    /// For logs.
    container: String,
    previous: bool,
    /// For the history: the newest revision that the page has already.
    pub known: i64,
}

impl Query {
    /// Checks the query, and finds the object's resource.
    pub async fn resolve(&self, console: &Console) -> Result<Resource, Error> {
        if self.reveal && !console.settings.show_secrets {
            let message = "Secret values are shown only if rudder console is started with --show-secrets";
            return Err(Error::new(StatusCode::FORBIDDEN, message));
        }
        let resource = console.kinds.resolve(&console.client, &self.kind).await?;
        // With any other text, the path could name a collection or a subresource.
        let is_segment = |text: &str| !["", ".", ".."].contains(&text) && !text.contains(['/', '%']);
        if !is_segment(&self.name) {
            return Err(Error::bad_request(format!("{:?} is not an object's name", self.name)));
        }
        if resource.namespaced && !is_segment(&self.namespace) {
            return Err(Error::bad_request(format!("{:?} is not a namespace's name", self.namespace)));
        }
        Ok(resource)
    }
}

pub async fn object(console: &Console, query: &Query) -> Result<Value, Error> {
    let resource = query.resolve(console).await?;
    let object = console.client.get(&resource, &query.namespace, &query.name).await?;
    let row = Row::new(&resource, &object);
    let owners = object.items("/metadata/ownerReferences").iter();
    let containers = ["/spec/containers", "/spec/initContainers", "/spec/ephemeralContainers"];
    let containers = containers.into_iter().flat_map(|pointer| object.items(pointer));
    Ok(json!({
        "row": row,
        "uid": object.uid(),
        // The events of a static pod have the kubelet's own uid for it, not that of its mirror.
        "staticUid": object["metadata"]["annotations"]["kubernetes.io/config.mirror"],
        "resourceVersion": object.resource_version(),
        "labels": row.labels,
        "selector": row.selector.as_ref().map(ToString::to_string),
        "owners": owners.map(|owner| Reference::parse(owner, object.namespace())).collect::<Vec<_>>(),
        "containers": containers.map(|container| container.text("/name")).collect::<Value>(),
        "defaultContainer": object["metadata"]["annotations"]["kubectl.kubernetes.io/default-container"],
        "pod": (resource == PODS).then(|| pod::summary(&object)),
        "yaml": changes::yaml(&object, None, query.reveal),
    }))
}

pub async fn explanation(console: &Console, query: &Query) -> Result<Value, Error> {
    let resource = query.resolve(console).await?;
    let target = explain::Target {
        kind: kinds::qualified(&resource.plural, &resource.group),
        namespace: query.namespace.clone(),
        name: query.name.clone(),
    };
    Ok(json!(explain::explain(&console.client, &target, false, None).await?))
}

pub async fn logs(console: &Console, query: &Query) -> Result<Value, Error> {
    if query.resolve(console).await? != PODS {
        return Err(Error::bad_request("only pods have logs"));
    }
    let parameters = form_urlencoded::Serializer::new(String::new())
        .append_pair("container", &query.container)
        .append_pair("previous", &query.previous.to_string())
        .append_pair("tailLines", LOG_LINES)
        .append_pair("limitBytes", &LOG_BYTES_MAX.to_string())
        .finish();
    let path = format!("{}/log?{parameters}", PODS.path(&query.namespace, &query.name));
    let bytes = console.client.request_bytes(Method::GET, &path, None).await?;
    Ok(json!({"text": String::from_utf8_lossy(&bytes), "isCut": bytes.len() >= LOG_BYTES_MAX}))
}
