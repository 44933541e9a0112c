//! Another server that knows whose a token is.

use std::{sync::Arc, time::Duration};

use ring::digest::{SHA256, digest};
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{TokenWebhook, User, View, reviewer::Reviewer};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A user, and for which audiences their token is. `None` if the server does not know it.
type Answer = Option<(User, Vec<String>)>;

pub struct Webhook {
    /// Failures to answer are not kept.
    reviewer: Reviewer<[u8; 32], Answer>,
    kept_for: Duration,
}

impl Webhook {
    pub fn new(config: &TokenWebhook, view: &Arc<dyn View>) -> Result<Self, String> {
        let name = ("authenticator", "authentication.k8s.io", config.version.as_str());
        Ok(Self { reviewer: Reviewer::new(&config.peer, view, name, "TokenReview")?, kept_for: config.kept_for })
    }

    pub async fn authenticate(&self, token: &str, audiences: &[String]) -> Result<Answer, String> {
        let question = json!([audiences, token]).to_string();
        let hash: [u8; 32] = digest(&SHA256, question.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes");
        if let Some(answer) = self.reviewer.known(&hash) {
            return Ok(answer);
        }
        let answer = self.ask(token, audiences).await?;
        self.reviewer.remember(hash, answer.clone(), self.kept_for);
        Ok(answer)
    }

    async fn ask(&self, token: &str, audiences: &[String]) -> Result<Answer, String> {
        let spec = json!({"token": token, "audiences": audiences});
        let answer = self.reviewer.ask(spec, json!({"user": {}}), TIMEOUT).await?;
        let status = &answer["status"];
        if status["authenticated"] != true {
            return match status.text("/error") {
                "" => Ok(None),
                error => Err(error.to_owned()),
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
