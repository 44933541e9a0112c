//! The ImagePolicyWebhook plugin: an external backend decides which images pods may use.

use std::{ops::RangeInclusive, path::PathBuf, sync::Arc, time::Duration};

use schema::{Encoding, ObjectExt, Strictness, codec::decode_untyped};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{
    admission::error::ConfigError,
    api::{Attributes, Status},
    authorization::peer_from_kubeconfig,
    loopback::View,
    outbound::{WebhookError, review_client::ReviewClient, webhook_client::WebhookClient},
    transport::{Network, Peer},
};

const TIMEOUT: Duration = Duration::from_secs(30);
const AUDIT_PREFIX: &str = "imagepolicywebhook.image-policy.k8s.io/";

/// For each duration, 0 selects the default and -1 disables it.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Settings {
    kube_config_file: PathBuf,
    #[serde(rename = "allowTTL")]
    allow_seconds: i64,
    #[serde(rename = "denyTTL")]
    deny_seconds: i64,
    #[serde(rename = "retryBackoff")]
    retry_backoff_millis: i64,
    default_allow: bool,
}

pub struct ImagePolicy {
    /// Sends ImageReviews and caches their status by spec.
    reviewer: ReviewClient<String, Value>,
    allow_ttl: Duration,
    deny_ttl: Duration,
    /// Whether pods are admitted when the backend cannot be reached.
    fails_open: bool,
}

fn time(field: &'static str, given: i64, default: u64, allowed: RangeInclusive<i64>) -> Result<u64, ConfigError> {
    match given {
        -1 => Ok(0),
        0 => Ok(default),
        _ if allowed.contains(&given) => Ok(given.unsigned_abs()),
        _ => Err(ConfigError::OutOfRange { field, allowed, given }),
    }
}

impl ImagePolicy {
    pub fn read(text: &[u8], view: &Arc<dyn View>) -> Result<ImagePolicy, ConfigError> {
        let mut read = decode_untyped(text, Encoding::Yaml, Strictness::Ignore)?;
        let settings = read.object.get_mut("imagePolicy").ok_or(ConfigError::MissingField("imagePolicy"))?.take();
        let settings: Settings = serde_json::from_value(settings)?;
        let backoff = Duration::from_millis(time("retryBackoff", settings.retry_backoff_millis, 500, 1..=300_000)?);
        let peer = Peer { network: Network::Outside, ..peer_from_kubeconfig(&settings.kube_config_file)? };
        let remote = WebhookClient::new(&peer, view)?.with_initial_backoff(backoff);
        Ok(ImagePolicy {
            reviewer: ReviewClient::at(remote, "imagepolicy.k8s.io/v1alpha1".to_owned(), "ImageReview"),
            allow_ttl: Duration::from_secs(time("allowTTL", settings.allow_seconds, 300, 1..=1800)?),
            deny_ttl: Duration::from_secs(time("denyTTL", settings.deny_seconds, 30, 1..=1800)?),
            fails_open: settings.default_allow,
        })
    }

    pub async fn check(&self, attributes: &mut Attributes) -> Result<(), Status> {
        let Some(spec) = spec(attributes) else { return Ok(()) };
        let status = match self.status(spec).await {
            Ok(status) => status,
            Err(why) if self.fails_open => {
                tracing::warn!(%why, "image policy webhook failed; admitting the pod");
                json!({"allowed": true, "auditAnnotations": {"failed-open": "true"}})
            }
            Err(why) => return Err(attributes.forbidden(&why.to_string())),
        };
        for (key, value) in status["auditAnnotations"].as_object().into_iter().flatten() {
            attributes.annotations.insert(format!("{AUDIT_PREFIX}{key}"), value.text("").to_owned());
        }
        match status.text("/reason") {
            _ if status.flag("/allowed") => Ok(()),
            "" => Err(attributes.forbidden("one or more images rejected by webhook backend")),
            why => Err(attributes.forbidden(&format!("image policy webhook backend denied one or more images: {why}"))),
        }
    }

    async fn status(&self, spec: Value) -> Result<Value, WebhookError> {
        let cache_key = spec.to_string();
        if let Some(status) = self.reviewer.known(&cache_key) {
            return Ok(status);
        }
        let status = self.reviewer.ask(spec, json!({"allowed": false}), TIMEOUT).await?["status"].clone();
        let lifetime = if status.flag("/allowed") { self.allow_ttl } else { self.deny_ttl };
        self.reviewer.remember(cache_key, status.clone(), lifetime);
        Ok(status)
    }
}

/// The ImageReview spec, or `None` for a request that sets no images.
fn spec(attributes: &Attributes) -> Option<Value> {
    let is_written = attributes.is_create() || attributes.is_update();
    let lists: &[&str] =
        match (attributes.group.as_str(), attributes.resource.as_str(), attributes.subresource.as_str()) {
            ("", "pods", "") if is_written => &["/spec/containers", "/spec/initContainers"],
            ("", "pods", "ephemeralcontainers") => &["/spec/ephemeralContainers"],
            _ => return None,
        };
    let pod = &attributes.object;
    let images = lists.iter().flat_map(|list| pod.items(list)).map(|container| json!({"image": container["image"]}));
    let mut spec = json!({"containers": images.collect::<Vec<Value>>(), "namespace": attributes.namespace});
    let annotations = pod["metadata"]["annotations"].as_object().into_iter().flatten();
    let forwarded = annotations.filter(|(key, _)| key.contains(".image-policy.k8s.io/"));
    let forwarded: Map<String, Value> = forwarded.map(|(key, value)| (key.clone(), value.clone())).collect();
    if !forwarded.is_empty() {
        spec["annotations"] = forwarded.into();
    }
    Some(spec)
}
