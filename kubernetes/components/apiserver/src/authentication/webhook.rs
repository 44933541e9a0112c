//! The webhook token authenticator: sends TokenReviews to a remote service.

use std::{sync::Arc, time::Duration};

use ring::digest::{SHA256, digest};
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{
    api::User,
    config::TokenWebhook,
    loopback::View,
    outbound::{WebhookError, review_client::ReviewClient},
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The token's user and audiences; `None` if the webhook did not authenticate it.
type ReviewResult = Option<(User, Vec<String>)>;

/// Why a TokenReview failed.
#[derive(Debug, thiserror::Error)]
pub enum ReviewError {
    #[error(transparent)]
    Webhook(#[from] WebhookError),
    #[error("{0}")]
    Rejected(String),
}

pub struct Webhook {
    /// Errors are not cached.
    reviewer: ReviewClient<[u8; 32], ReviewResult>,
    cache_ttl: Duration,
}

impl Webhook {
    pub fn new(config: &TokenWebhook, view: &Arc<dyn View>) -> Result<Self, WebhookError> {
        let name = ("authenticator", "authentication.k8s.io", config.version.as_str());
        Ok(Self { reviewer: ReviewClient::new(&config.peer, view, name, "TokenReview")?, cache_ttl: config.kept_for })
    }

    pub async fn authenticate(&self, token: &str, audiences: &[String]) -> Result<ReviewResult, ReviewError> {
        let cache_key = json!([audiences, token]).to_string();
        let hash: [u8; 32] = digest(&SHA256, cache_key.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes");
        if let Some(result) = self.reviewer.known(&hash) {
            return Ok(result);
        }
        let result = self.review(token, audiences).await?;
        self.reviewer.remember(hash, result.clone(), self.cache_ttl);
        Ok(result)
    }

    async fn review(&self, token: &str, audiences: &[String]) -> Result<ReviewResult, ReviewError> {
        let spec = json!({"token": token, "audiences": audiences});
        let result = self.reviewer.ask(spec, json!({"user": {}}), TIMEOUT).await?;
        let status = &result["status"];
        if status["authenticated"] != true {
            return match status.text("/error") {
                "" => Ok(None),
                error => Err(ReviewError::Rejected(error.to_owned())),
            };
        }
        let texts = |value: &Value| -> Vec<String> {
            value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let user = &status["user"];
        let extra = user["extra"].as_object().into_iter().flatten().map(|(key, values)| (key.clone(), texts(values)));
        let found = User {
            name: user.text("/username").to_owned(),
            uid: user.text("/uid").to_owned(),
            groups: texts(&user["groups"]),
            extra: extra.collect(),
        };
        Ok(Some((found, texts(&status["audiences"]))))
    }
}
