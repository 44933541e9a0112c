//! Fills Secrets of type `kubernetes.io/service-account-token`, and deletes them when their account is gone
//! (`serviceaccount/tokens_controller.go`).

use api_client::{
    Change, DeleteOptions, Key,
    resource::{SECRETS, SERVICE_ACCOUNTS},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use schema::{Object, ObjectExt};
use serde_json::json;
use time::OffsetDateTime;

use super::jwt::{KeyError, TokenSigner};
use crate::{Controller, Plan, Planned, Question, Stop, View, Watch, Write};

const TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

pub struct TokenSecrets {
    signer: TokenSigner,
    /// In base64, as a Secret holds it.
    root_ca: Option<String>,
}

impl Controller for TokenSecrets {
    fn watches(&self) -> Vec<Watch> {
        let accounts = Watch::new(&SERVICE_ACCOUNTS, |change, view| {
            view.find(&SECRETS, by_account, &change.key().to_string()).iter().map(|secret| Key::of(secret)).collect()
        });
        vec![Watch::new(&SECRETS, secret_keys), accounts]
    }

    fn plan(&self, key: &Key, view: &dyn View, _now: OffsetDateTime) -> Planned {
        if let Some((secret, account)) = key.name.split_once('/') {
            return Ok(unlist(&key.namespace, secret, account, view));
        }
        let secret = view.get(&SECRETS, &key.namespace, &key.name);
        let Some(secret) = secret.filter(|secret| secret["type"] == TYPE && !secret.is_deleted()) else {
            return Ok(Plan::none());
        };
        let Some(name) = secret.annotation(ACCOUNT_NAME).filter(|name| !name.is_empty()) else {
            return Ok(Plan::none());
        };
        let cached = view.get(&SERVICE_ACCOUNTS, &key.namespace, name);
        if self.is_filled(&secret) && cached.is_some_and(|account| belongs_to(&secret, &account)) {
            return Ok(Plan::none());
        }
        // The cache may lack a new account, or still show its predecessor.
        match &*view.ask(Question::object(&SERVICE_ACCOUNTS, &key.namespace, name))? {
            Ok(account) if belongs_to(&secret, account) && self.is_filled(&secret) => Ok(Plan::none()),
            Ok(account) if belongs_to(&secret, account) => {
                let filled = self.fill(&secret, account).map_err(|error| Stop::Retry(error.to_string()))?;
                Ok(Write::update(&SECRETS, filled).into())
            }
            Err(error) if !error.is_not_found() => Err(Stop::Retry(error.to_string())),
            _ => {
                // The Secret may have been given to another account meanwhile.
                let resource_version = Some(secret.resource_version().to_owned());
                let options = DeleteOptions { resource_version, ..DeleteOptions::default() };
                Ok(Write::delete_with(&SECRETS, &secret, options).into())
            }
        }
    }
}

impl TokenSecrets {
    pub fn new(key: &str, root_ca: Option<&str>) -> Result<Self, KeyError> {
        let root_ca = root_ca.filter(|pem| !pem.is_empty()).map(|pem| BASE64_STANDARD.encode(pem));
        Ok(Self { signer: TokenSigner::new(key)?, root_ca })
    }

    fn is_filled(&self, secret: &Object) -> bool {
        ["/data/token", "/data/namespace"].iter().all(|field| !secret.text(field).is_empty())
            && self.root_ca.as_ref().is_none_or(|root_ca| secret.text("/data/ca.crt") == root_ca)
    }

    /// An existing token is never replaced: copies of it are in use.
    fn fill(&self, secret: &Object, account: &Object) -> Result<Object, KeyError> {
        let mut filled = secret.clone();
        if let Some(root_ca) = &self.root_ca {
            filled["data"]["ca.crt"] = root_ca.as_str().into();
        }
        if secret.text("/data/namespace").is_empty() {
            filled["data"]["namespace"] = BASE64_STANDARD.encode(secret.namespace()).into();
        }
        if secret.text("/data/token").is_empty() {
            let token = self.signer.sign(&json!({
                "iss": "kubernetes/serviceaccount",
                "sub": format!("system:serviceaccount:{}:{}", secret.namespace(), account.name()),
                "kubernetes.io/serviceaccount/namespace": secret.namespace(),
                "kubernetes.io/serviceaccount/secret.name": secret.name(),
                "kubernetes.io/serviceaccount/service-account.name": account.name(),
                "kubernetes.io/serviceaccount/service-account.uid": account.uid(),
            }))?;
            filled["data"]["token"] = BASE64_STANDARD.encode(token).into();
        }
        filled["metadata"]["annotations"][ACCOUNT_UID] = account.uid().into();
        Ok(filled)
    }
}

/// An index: token Secrets by `namespace/account`.
fn by_account(secret: &Object) -> Vec<String> {
    let account = secret.annotation(ACCOUNT_NAME).filter(|_| secret["type"] == TYPE);
    account.map(|account| format!("{}/{account}", secret.namespace())).into_iter().collect()
}

/// A deleted Secret has the key `secret/account`, since its account cannot be looked up later. No name has a slash.
fn secret_keys(change: &Change, _: &dyn View) -> Vec<Key> {
    let secret = change.object();
    match secret.annotation(ACCOUNT_NAME).filter(|_| secret["type"] == TYPE) {
        None => Vec::new(),
        Some(_) if change.new.is_some() => vec![change.key()],
        Some(account) => vec![Key::new(secret.namespace(), format!("{}/{account}", secret.name()))],
    }
}

fn belongs_to(secret: &Object, account: &Object) -> bool {
    secret.annotation(ACCOUNT_UID).is_none_or(|uid| uid.is_empty() || uid == account.uid())
}

/// Removes a deleted Secret from its account's `secrets`.
fn unlist(namespace: &str, secret: &str, account: &str, view: &dyn View) -> Plan {
    let account = view.get(&SERVICE_ACCOUNTS, namespace, account);
    let Some(account) = account.filter(|_| view.get(&SECRETS, namespace, secret).is_none()) else {
        return Plan::none();
    };
    let listed = account.items("/secrets");
    if listed.iter().all(|listed| listed["name"] != secret) {
        return Plan::none();
    }
    let mut next = (*account).clone();
    next["secrets"] = listed.iter().filter(|listed| listed["name"] != secret).cloned().collect();
    Write::update(&SERVICE_ACCOUNTS, next).into()
}
