//! Tokens of service accounts. A signature alone is not enough: the account, and the pod, secret or node that the token is
//! bound to, must still be there.

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use schema::{
    Object, ObjectExt,
    time::{self, Time},
};
use serde_json::{Value, json};
use subtle::ConstantTimeEq;

use super::{
    aggregate,
    jwt::Token,
    keys::Keys,
    lookup::{self, Failure, Living},
    signer::ExternalSigner,
};
use crate::{Status, User, View};

/// Who issues the tokens that are kept in secrets and never expire.
const LEGACY_ISSUER: &str = "kubernetes/serviceaccount";
/// How far clocks may differ, and how long a bound object may be dying, in seconds.
const LEEWAY: f64 = 60.0;
pub const SHORTEST_SECONDS: i64 = 600;
const EXTENDED_SECONDS: i64 = 365 * 86_400;
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

pub struct ServiceAccounts {
    pub(super) view: Arc<dyn View>,
    living: Living,
    pub issuers: Vec<String>,
    pub keys: Keys,
    /// Whom tokens are for that do not say.
    pub audiences: Vec<String>,
    pub keys_url: Option<String>,
    longest: Option<i64>,
    pub(super) extends: bool,
}

/// The name of a service account as a user.
pub fn username(namespace: &str, name: &str) -> String {
    format!("system:serviceaccount:{namespace}:{name}")
}

pub fn groups(namespace: &str) -> Vec<String> {
    vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")]
}

impl ServiceAccounts {
    pub fn new(config: &crate::ServiceAccounts, view: Arc<dyn View>) -> Result<Self, String> {
        let audiences = if config.audiences.is_empty() { &config.issuers } else { &config.audiences };
        Ok(Self {
            view,
            living: Living::default(),
            issuers: config.issuers.clone(),
            keys: Keys::new(config)?,
            audiences: audiences.clone(),
            keys_url: config.keys_url.clone(),
            longest: config.longest.map(|longest| longest.as_secs().cast_signed()).filter(|seconds| *seconds > 0),
            extends: config.extends,
        })
    }

    /// Starts to follow accounts and pods, and waits for the program that signs, if there is one.
    pub async fn start(&self) -> Result<(), String> {
        self.living.start(&*self.view);
        let Some(signer) = self.keys.external() else { return Ok(()) };
        let longest = signer.start().await.map_err(|why| format!("while setting up external-jwt-signer: {why}"))?;
        let needed = self.longest.unwrap_or(SHORTEST_SECONDS);
        if longest < needed {
            return Err(format!("the signer of tokens lets them live for {longest} s, and {needed} s are needed"));
        }
        Ok(())
    }

    /// The longest life of a token that is asked for, and of one that is extended, in seconds.
    pub(super) fn longest(&self) -> (i64, i64) {
        let signed = self.keys.external().and_then(ExternalSigner::longest_seconds).unwrap_or(i64::MAX);
        (self.longest.unwrap_or(signed), signed.min(EXTENDED_SECONDS))
    }

    /// The account whose token it is, and for which of the `wanted` audiences; None if others than this cluster issued it.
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

    async fn check_signature(&self, token: &Token<'_>) -> Result<(), String> {
        let keys = self.keys.with(&token.key_id).await;
        let mut keys = keys.iter().filter(|key| token.key_id.is_empty() || key.id == token.key_id).peekable();
        if keys.peek().is_none() {
            return Err("invalid signature, no keys found".to_owned());
        }
        if !keys.any(|key| key.verifies(token)) {
            return Err("square/go-jose: error in cryptographic primitive".to_owned());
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
        let (namespace, name, uid) =
            (own.text("/namespace"), own.text("/serviceaccount/name"), own.text("/serviceaccount/uid"));
        if !self.living.has("serviceaccounts", namespace, name, uid) {
            let account = self.account(namespace, name).await?;
            if account.uid() != uid {
                return Err(format!("service account UID ({}) does not match claim ({uid})", account.uid()).into());
            }
            if is_gone(&account, now) {
                return Err(format!("service account {namespace}/{name} has been deleted").into());
            }
        }
        for (field, resource) in [("secret", "secrets"), ("pod", "pods"), ("node", "nodes")] {
            let Some(reference) = own.get(field) else { continue };
            let namespace = if field == "node" { "" } else { namespace };
            let (name, uid) = (reference.text("/name"), reference.text("/uid"));
            // The node of a token that is bound to a pod is only told.
            if field == "node" && own.get("pod").is_some() || self.living.has(resource, namespace, name, uid) {
                continue;
            }
            let invalidated = || "service account token has been invalidated".to_owned();
            let object = lookup::get(&*self.view, resource, namespace, name).await?.ok_or_else(invalidated)?;
            if object.uid() != uid {
                let found = object.uid();
                let why = format!("{field} UID ({found}) does not match service account {field} ref claim ({uid})");
                return Err(why.into());
            }
            if is_gone(&object, now) {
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

    /// A token that is kept in a secret, and valid as long as it stands there.
    async fn check_legacy(&self, text: &str, claims: &Value, now: Time) -> Result<User, Failure> {
        let claim = |name: &str| claims[format!("kubernetes.io/serviceaccount/{name}")].as_str().unwrap_or("");
        let (namespace, secret_name) = (claim("namespace"), claim("secret.name"));
        let (name, uid) = (claim("service-account.name"), claim("service-account.uid"));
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
        let kept = BASE64_STANDARD.decode(secret.text("/data/token")).unwrap_or_default();
        if !bool::from(kept.ct_eq(text.as_bytes())) {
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

    /// Notes the day, by which the controller finds secrets that nobody needs.
    async fn mark_used(&self, secret: &Object, now: Time) {
        let day = |time: Time| time::format(time)[..10].to_owned();
        let today = day(now);
        // Servers whose clock is ahead may have noted tomorrow.
        let known = secret.label(LAST_USED).unwrap_or("");
        if known == today || known == day(now + std::time::Duration::from_secs(86_400)) {
            return;
        }
        let mut secret = secret.clone();
        if !secret["metadata"]["labels"].is_object() {
            secret["metadata"]["labels"] = json!({});
        }
        secret["metadata"]["labels"][LAST_USED] = today.into();
        // After a conflict the next request with this token tries again.
        if let Err(status) = self.view.update("", "secrets", "", secret).await {
            tracing::debug!(error = status.message, "the use of a token was not noted");
        }
    }
}

fn check_times(claims: &Value, now: Time) -> Result<(), String> {
    let now = now.unix_timestamp() as f64;
    let at = |name: &str| claims[name].as_f64();
    if at("nbf").is_some_and(|from| now + LEEWAY < from) {
        return Err("service account token is not valid yet".to_owned());
    }
    if at("exp").is_some_and(|until| now - LEEWAY > until) {
        return Err("service account token has expired".to_owned());
    }
    if at("iat").is_some_and(|issued| now + LEEWAY < issued) {
        return Err("service account token is issued in the future".to_owned());
    }
    Ok(())
}

/// Whether the object should have been gone for a while.
fn is_gone(object: &Object, now: Time) -> bool {
    let deleted = time::parse(object.text("/metadata/deletionTimestamp"));
    deleted.is_some_and(|at| (now - at).as_seconds_f64() > LEEWAY)
}

fn quoted(texts: &[String]) -> String {
    let texts: Vec<String> = texts.iter().map(|text| format!("{text:?}")).collect();
    format!("[{}]", texts.join(" "))
}

/// The errors of all methods that looked at a token, as reviews show them.
pub fn refusal(errors: &[String]) -> String {
    let all: Vec<String> = [&["invalid bearer token".to_owned()], errors].concat();
    aggregate::texts(&all)
}
