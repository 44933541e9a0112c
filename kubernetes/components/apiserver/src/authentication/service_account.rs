//! The service account token authenticator. A valid signature is not enough: the service account, and the pod, secret
//! or node that the token is bound to, must still exist.

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use jwt::{KeyError, Token};
use schema::{
    Object, ObjectExt,
    time::{self, Time},
};
use serde_json::{Value, json};
use subtle::ConstantTimeEq;

use super::{
    aggregate,
    error::ConfigError,
    keys::Keys,
    lookup::{self, Failure, LiveUids},
    signer::ExternalSigner,
};
use crate::{
    api::{Status, User},
    loopback::View,
};

/// The issuer of legacy tokens, which are stored in Secrets and never expire.
const LEGACY_ISSUER: &str = "kubernetes/serviceaccount";
/// The allowed clock skew in seconds. It also applies to a bound object's deletion timestamp.
const LEEWAY: f64 = 60.0;
pub const MIN_EXPIRATION_SECONDS: i64 = 600;
const EXTENDED_SECONDS: i64 = 365 * 86_400;
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

/// Why a token's signature or validity period is rejected.
#[derive(Debug, thiserror::Error)]
enum TokenError {
    #[error("invalid signature, no keys found")]
    UnknownKey,
    #[error("square/go-jose: error in cryptographic primitive")]
    Signature,
    #[error("service account token is not valid yet")]
    NotYetValid,
    #[error("service account token has expired")]
    Expired,
    #[error("service account token is issued in the future")]
    IssuedInFuture,
}

impl From<TokenError> for Failure {
    fn from(error: TokenError) -> Self {
        Self::Invalid(error.to_string())
    }
}

pub struct ServiceAccounts {
    pub(super) view: Arc<dyn View>,
    live_uids: LiveUids,
    pub issuers: Vec<String>,
    pub keys: Keys,
    /// The API audiences, assumed for tokens without an `aud` claim.
    pub audiences: Vec<String>,
    pub keys_url: Option<String>,
    max_expiration: Option<i64>,
    pub(super) extends_expiration: bool,
}

/// Returns the username of a service account.
pub fn username(namespace: &str, name: &str) -> String {
    format!("system:serviceaccount:{namespace}:{name}")
}

pub fn groups(namespace: &str) -> Vec<String> {
    vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")]
}

impl ServiceAccounts {
    pub fn new(config: &crate::config::ServiceAccounts, view: Arc<dyn View>) -> Result<Self, KeyError> {
        let audiences = if config.audiences.is_empty() { &config.issuers } else { &config.audiences };
        Ok(Self {
            view,
            live_uids: LiveUids::default(),
            issuers: config.issuers.clone(),
            keys: Keys::new(config)?,
            audiences: audiences.clone(),
            keys_url: config.keys_url.clone(),
            max_expiration: config
                .longest
                .map(|longest| longest.as_secs().cast_signed())
                .filter(|seconds| *seconds > 0),
            extends_expiration: config.extends,
        })
    }

    /// Starts the service account and pod informers, and waits for the external signer, if any.
    pub async fn start(&self) -> Result<(), ConfigError> {
        self.live_uids.start(&*self.view);
        let Some(signer) = self.keys.external() else { return Ok(()) };
        let longest = signer.start().await.map_err(ConfigError::Signer)?;
        let needed = self.max_expiration.unwrap_or(MIN_EXPIRATION_SECONDS);
        if longest < needed {
            return Err(ConfigError::SignerExpiration { longest, needed });
        }
        Ok(())
    }

    /// Returns the maximum expiration in seconds of a requested token and of an extended token.
    pub(super) fn max_expirations(&self) -> (i64, i64) {
        let signed = self.keys.external().and_then(ExternalSigner::max_expiration_seconds).unwrap_or(i64::MAX);
        (self.max_expiration.unwrap_or(signed), signed.min(EXTENDED_SECONDS))
    }

    /// Returns the token's user and those of the `wanted` audiences that it has; `None` if it is from another issuer.
    pub async fn authenticate(
        &self,
        text: &str,
        wanted: &[String],
        now: Time,
    ) -> Result<Option<(User, Vec<String>)>, Failure> {
        let Some(token) = Token::parse(text) else { return Ok(None) };
        let claims = &token.claims;
        let issuer = claims.text("/iss");
        let is_legacy = issuer == LEGACY_ISSUER;
        if !is_legacy && !self.issuers.iter().any(|own| own == issuer) {
            return Ok(None);
        }
        self.check_signature(&token).await?;
        let audiences = match &claims["aud"] {
            Value::String(audience) => vec![audience.clone()],
            Value::Array(audiences) => audiences.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            _ => Vec::new(),
        };
        let audiences = if audiences.is_empty() { self.audiences.clone() } else { audiences };
        let common: Vec<String> = audiences.iter().filter(|audience| wanted.contains(audience)).cloned().collect();
        if common.is_empty() && !self.audiences.is_empty() {
            return Err(format!(
                "token audiences {} is invalid for the target audiences {}",
                quoted(&audiences),
                quoted(wanted)
            )
            .into());
        }
        let user = match is_legacy {
            true => self.check_legacy(text, claims, now).await?,
            false => self.check(claims, now).await?,
        };
        Ok(Some((user, common)))
    }

    async fn check_signature(&self, token: &Token<'_>) -> Result<(), TokenError> {
        let keys = self.keys.including(&token.key_id).await;
        let mut keys = keys.iter().filter(|key| token.key_id.is_empty() || key.id == token.key_id).peekable();
        if keys.peek().is_none() {
            return Err(TokenError::UnknownKey);
        }
        if !keys.any(|key| key.verifies(token)) {
            return Err(TokenError::Signature);
        }
        Ok(())
    }

    async fn account(&self, namespace: &str, name: &str) -> Result<Arc<Object>, Failure> {
        let account = lookup::get(&*self.view, "serviceaccounts", namespace, name).await?;
        account.ok_or_else(|| Status::not_found("", "serviceaccounts", name).message.into())
    }

    async fn check(&self, claims: &Value, now: Time) -> Result<User, Failure> {
        check_times(claims, now)?;
        let own = &claims["kubernetes.io"];
        let namespace = own.text("/namespace");
        let name = own.text("/serviceaccount/name");
        let uid = own.text("/serviceaccount/uid");
        if !self.live_uids.has("serviceaccounts", namespace, name, uid) {
            let account = self.account(namespace, name).await?;
            if account.uid() != uid {
                return Err(format!("service account UID ({}) does not match claim ({uid})", account.uid()).into());
            }
            if is_past_deletion(&account, now) {
                return Err(format!("service account {namespace}/{name} has been deleted").into());
            }
        }
        for (field, resource) in [("secret", "secrets"), ("pod", "pods"), ("node", "nodes")] {
            let Some(reference) = own.get(field) else { continue };
            let namespace = if field == "node" { "" } else { namespace };
            let name = reference.text("/name");
            let uid = reference.text("/uid");
            // In a pod-bound token the node claim is informational and is not validated.
            if field == "node" && own.get("pod").is_some() || self.live_uids.has(resource, namespace, name, uid) {
                continue;
            }
            let invalidated = || "service account token has been invalidated".to_owned();
            let object = lookup::get(&*self.view, resource, namespace, name).await?.ok_or_else(invalidated)?;
            if object.uid() != uid {
                let found = object.uid();
                let why = format!("{field} UID ({found}) does not match service account {field} ref claim ({uid})");
                return Err(why.into());
            }
            if is_past_deletion(&object, now) {
                return Err(invalidated().into());
            }
        }
        let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let credential = match claims.text("/jti") {
            "" => String::new(),
            id => format!("JTI={id}"),
        };
        for (key, text) in [
            ("pod-name", own.text("/pod/name")),
            ("pod-uid", own.text("/pod/uid")),
            ("node-name", own.text("/node/name")),
            ("node-uid", own.text("/node/uid")),
            ("credential-id", &credential),
        ] {
            if !text.is_empty() {
                extra.insert(format!("authentication.kubernetes.io/{key}"), vec![text.to_owned()]);
            }
        }
        Ok(User { name: username(namespace, name), uid: uid.to_owned(), groups: groups(namespace), extra })
    }

    /// Validates a legacy token, which is valid as long as its Secret contains it.
    async fn check_legacy(&self, text: &str, claims: &Value, now: Time) -> Result<User, Failure> {
        let claim = |name: &str| claims[format!("kubernetes.io/serviceaccount/{name}")].as_str().unwrap_or("");
        let namespace = claim("namespace");
        let secret_name = claim("secret.name");
        let name = claim("service-account.name");
        let uid = claim("service-account.uid");
        let subject = claims.text("/sub");
        for (value, what) in [
            (subject, "sub"),
            (namespace, "namespace"),
            (secret_name, "secretName"),
            (name, "serviceAccountName"),
            (uid, "serviceAccountUID"),
        ] {
            if value.is_empty() {
                return Err(format!("{what} claim is missing").into());
            }
        }
        if subject != username(namespace, name) {
            return Err("sub claim is invalid".to_owned().into());
        }
        let secret = lookup::get(&*self.view, "secrets", namespace, secret_name).await?;
        let secret =
            secret.filter(|secret| !secret.is_deleted()).ok_or_else(|| "Token has been invalidated".to_owned())?;
        let stored_token = BASE64_STANDARD.decode(secret.text("/data/token")).unwrap_or_default();
        if !bool::from(stored_token.ct_eq(text.as_bytes())) {
            return Err("Token does not match server's copy".to_owned().into());
        }
        let account = self.account(namespace, name).await?;
        if account.is_deleted() {
            return Err(format!("ServiceAccount {namespace}/{name} has been deleted").into());
        }
        if account.uid() != uid {
            return Err(format!("ServiceAccount UID ({}) does not match claim ({uid})", account.uid()).into());
        }
        self.mark_used(&secret, now).await;
        if secret.label(INVALID_SINCE).is_some_and(|since| !since.is_empty()) {
            return Err(format!(
                "the token in secret {namespace}/{secret_name} for service account {namespace}/{name} has been marked \
                 invalid. Use tokens from the TokenRequest API or manually created secret-based tokens, or remove the \
                 '{INVALID_SINCE}' label from the secret to temporarily allow use of this token"
            )
            .into());
        }
        Ok(User {
            name: username(namespace, name),
            uid: uid.to_owned(),
            groups: groups(namespace),
            extra: BTreeMap::new(),
        })
    }

    /// Sets the last-used label, by which the legacy token cleaner finds unused Secrets.
    async fn mark_used(&self, secret: &Object, now: Time) {
        let day = |time: Time| time::format(time)[..10].to_owned();
        let today = day(now);
        // A server whose clock is ahead may have written tomorrow's date.
        let known = secret.label(LAST_USED).unwrap_or("");
        if known == today || known == day(now + std::time::Duration::from_secs(86_400)) {
            return;
        }
        let mut secret = secret.clone();
        if !secret["metadata"]["labels"].is_object() {
            secret["metadata"]["labels"] = json!({});
        }
        secret["metadata"]["labels"][LAST_USED] = today.into();
        // After a conflict, the next request with this token retries.
        if let Err(status) = self.view.update("", "secrets", "", secret).await {
            tracing::debug!(error = status.message, "failed to set the last-used label of a legacy token");
        }
    }
}

fn check_times(claims: &Value, now: Time) -> Result<(), TokenError> {
    let now = now.unix_timestamp() as f64;
    let at = |name: &str| claims[name].as_f64();
    if at("nbf").is_some_and(|from| now + LEEWAY < from) {
        return Err(TokenError::NotYetValid);
    }
    if at("exp").is_some_and(|until| now - LEEWAY > until) {
        return Err(TokenError::Expired);
    }
    if at("iat").is_some_and(|issued| now + LEEWAY < issued) {
        return Err(TokenError::IssuedInFuture);
    }
    Ok(())
}

/// Whether the object's deletion timestamp is more than [`LEEWAY`] in the past.
fn is_past_deletion(object: &Object, now: Time) -> bool {
    let deleted = time::parse(object.text("/metadata/deletionTimestamp"));
    deleted.is_some_and(|at| (now - at).as_seconds_f64() > LEEWAY)
}

fn quoted(texts: &[String]) -> String {
    let texts: Vec<String> = texts.iter().map(|text| format!("{text:?}")).collect();
    format!("[{}]", texts.join(" "))
}

/// Aggregates the errors of all token authenticators into the message for a TokenReview.
pub fn failure_message(errors: &[String]) -> String {
    let all: Vec<String> = [&["invalid bearer token".to_owned()], errors].concat();
    aggregate::texts(&all)
}
