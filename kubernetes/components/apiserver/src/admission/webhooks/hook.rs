//! Parsed webhook configurations.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use cel_rules::Conditions;
use schema::{Object, ObjectExt};
use serde_json::Value;

use super::super::matching::{Matching, texts};
use crate::{
    admission::{error::ConfigError, reviews},
    loopback::{View, informer::Parse},
    outbound::webhook_client::WebhookClient,
    transport::Peer,
};

pub struct Hook {
    pub name: String,
    pub configuration: String,
    /// Identifies the webhook across all configurations.
    pub id: String,
    pub matching: Matching,
    /// The `matchConditions`, if there are any.
    pub conditions: Option<Conditions>,
    pub fails_open: bool,
    /// Whether `sideEffects` allows calling the webhook for a dry run.
    pub supports_dry_run: bool,
    pub reinvoke_if_needed: bool,
    pub timeout: Duration,
    /// The first supported entry of `admissionReviewVersions`.
    pub version: Option<&'static str>,
    peer: Peer,
    remote: OnceLock<Result<WebhookClient, ConfigError>>,
}

/// The webhooks of one configuration.
pub type Hooks = Arc<Vec<Arc<Hook>>>;

impl Parse for Hooks {
    fn parse(configuration: &Arc<Object>) -> Self {
        let name = configuration.name();
        // A configuration from before the exclusion gets no warning from the API.
        for warning in reviews::warnings(configuration) {
            tracing::info!(configuration = name, "{warning}, unless {} is off", reviews::GATE);
        }
        let hooks = configuration.items("/webhooks").iter().enumerate();
        Arc::new(hooks.map(|(at, hook)| Arc::new(Hook::parse(name, at, hook))).collect())
    }
}

impl Hook {
    fn parse(configuration: &str, at: usize, hook: &Value) -> Self {
        let name = hook.text("/name").to_owned();
        let versions = texts(hook, "/admissionReviewVersions");
        Self {
            id: format!("{configuration}/{name}/{at}"),
            name,
            configuration: configuration.to_owned(),
            matching: Matching::of_webhook(hook),
            conditions: (!hook.items("/matchConditions").is_empty()).then(|| Conditions::new(hook)),
            fails_open: hook["failurePolicy"] == "Ignore",
            supports_dry_run: ["None", "NoneOnDryRun"].contains(&hook.text("/sideEffects")),
            reinvoke_if_needed: hook["reinvocationPolicy"] == "IfNeeded",
            timeout: Duration::from_secs(hook.int("/timeoutSeconds").and_then(|it| it.try_into().ok()).unwrap_or(10)),
            version: versions.iter().find_map(|version| ["v1", "v1beta1"].into_iter().find(|known| known == version)),
            peer: Peer::of_webhook(&hook["clientConfig"]),
            remote: OnceLock::new(),
        }
    }

    pub fn remote(
        &self,
        view: &Arc<dyn View>,
        credentials: &super::Credentials,
    ) -> Result<&WebhookClient, &ConfigError> {
        let remote = self.remote.get_or_init(|| Ok(WebhookClient::new(&credentials.apply_to(&self.peer)?, view)?));
        remote.as_ref()
    }
}
