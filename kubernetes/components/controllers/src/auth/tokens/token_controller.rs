//! Fills Secrets of type `kubernetes.io/service-account-token`, and deletes them when their account is deleted
//! (`serviceaccount/tokens_controller.go`).

use api_client::{DeleteOptions, Delta, Key, resource::SECRETS};
use api_types::{
    ApiObject, Bytes, Str,
    core::{Secret, ServiceAccount},
};
use serde_json::json;
use time::OffsetDateTime;

use super::{
    secret::{ACCOUNT_UID_ANNOTATION, account_name, belongs_to, service_account_tokens},
    signing_key::{self, KeyError},
};
use crate::runner::{Controller, Plan, Planned, Read, Stop, View, Watch, Write};

const TOKEN_KEY: &str = "token";
const NAMESPACE_KEY: &str = "namespace";
const ROOT_CA_KEY: &str = "ca.crt";

pub struct TokenSecrets {
    signer: jwt::Signer,
    root_ca: Option<Bytes>,
}

impl Controller for TokenSecrets {
    fn watches(&self) -> Vec<Watch> {
        let accounts = Watch::new(|delta: &Delta<ServiceAccount>, view: &View| {
            let secrets = view.by_index::<Secret>(secrets_by_account, &delta.key().to_string());
            secrets.iter().map(|secret| Key::from_object(&**secret)).collect()
        });
        vec![Watch::new(secret_keys).with_selection(service_account_tokens()), accounts]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        if let Some((secret, account)) = key.name.split_once('/') {
            return remove_reference(&key.namespace, secret, account, view);
        }
        let Some(secret) = view.by_key::<Secret>(key).filter(|secret| !secret.is_deleted()) else {
            return Ok(Plan::none());
        };
        let Some(name) = account_name(&secret) else { return Ok(Plan::none()) };
        let cached = view.get::<ServiceAccount>(&key.namespace, name);
        if self.is_filled(&secret) && cached.is_some_and(|account| belongs_to(&secret, &account)) {
            return Ok(Plan::none());
        }
        // The cache may lack a new account, or still show its predecessor.
        let live = view.get_live::<ServiceAccount>(&key.namespace, name)?;
        Ok(match live.filter(|account| belongs_to(&secret, account)) {
            Some(_) if self.is_filled(&secret) => Plan::none(),
            Some(account) => Write::update(self.fill(&secret, &account).map_err(Stop::retry)?).into(),
            None => {
                // The precondition protects a Secret that has been given to another account in the meantime.
                let resource_version = Some(secret.resource_version().to_owned());
                Write::delete_with(&*secret, DeleteOptions { resource_version, ..DeleteOptions::default() }).into()
            }
        })
    }
}

impl TokenSecrets {
    /// Both arguments are PEM.
    pub fn new(key: &str, root_ca: Option<&str>) -> Result<Self, KeyError> {
        Ok(Self { signer: signing_key::parse(key)?, root_ca: root_ca.filter(|pem| !pem.is_empty()).map(Bytes::from) })
    }

    fn is_filled(&self, secret: &Secret) -> bool {
        has_entry(secret, TOKEN_KEY)
            && has_entry(secret, NAMESPACE_KEY)
            && self.root_ca.as_ref().is_none_or(|root_ca| secret.data.get(ROOT_CA_KEY) == Some(root_ca))
    }

    /// An existing token is never replaced, because copies of it are in use.
    fn fill(&self, secret: &Secret, account: &ServiceAccount) -> Result<Secret, KeyError> {
        let mut filled = secret.clone();
        if let Some(root_ca) = &self.root_ca {
            filled.data.insert(ROOT_CA_KEY, root_ca.clone());
        }
        if !has_entry(secret, NAMESPACE_KEY) {
            filled.data.insert(NAMESPACE_KEY, secret.namespace());
        }
        if !has_entry(secret, TOKEN_KEY) {
            let token = self.signer.sign(&json!({
                "iss": "kubernetes/serviceaccount",
                "sub": format!("system:serviceaccount:{}:{}", secret.namespace(), account.name()),
                "kubernetes.io/serviceaccount/namespace": secret.namespace(),
                "kubernetes.io/serviceaccount/secret.name": secret.name(),
                "kubernetes.io/serviceaccount/service-account.name": account.name(),
                "kubernetes.io/serviceaccount/service-account.uid": account.uid(),
            }));
            let token = token.map_err(|error| KeyError::Signing(error.to_string()))?;
            filled.data.insert(TOKEN_KEY, token.into_bytes());
        }
        filled.metadata.annotations.insert(ACCOUNT_UID_ANNOTATION, account.uid());
        Ok(filled)
    }
}

fn has_entry(secret: &Secret, key: &str) -> bool {
    secret.data.get(key).is_some_and(|value| !value.is_empty())
}

/// Indexes token Secrets by `namespace/account`.
#[inline(never)]
fn secrets_by_account(secret: &Secret) -> Vec<Str> {
    account_name(secret).map(|account| format!("{}/{account}", secret.namespace()).into()).into_iter().collect()
}

/// A deleted Secret has the key `secret/account`, since its account cannot be looked up later. No name has a slash.
fn secret_keys(delta: &Delta<Secret>, _: &View) -> Vec<Key> {
    let secret = delta.object();
    match account_name(secret) {
        None => Vec::new(),
        Some(_) if delta.new.is_some() => vec![delta.key()],
        Some(account) => vec![Key::new(secret.namespace(), format!("{}/{account}", secret.name()))],
    }
}

/// Removes a deleted Secret from its account's `secrets`.
fn remove_reference(namespace: &str, secret: &str, account: &str, view: &View) -> Planned {
    let account = view.get::<ServiceAccount>(namespace, account);
    let Some(account) = account.filter(|account| account.secrets.iter().any(|listed| listed.name == secret)) else {
        return Ok(Plan::none());
    };
    // A new Secret of the same name keeps the reference. It may have a type that the informer does not select.
    match view.read(Read::metadata(&SECRETS, namespace, secret))? {
        Ok(_) => Ok(Plan::none()),
        Err(error) if error.is_not_found() => {
            let mut next = (*account).clone();
            next.secrets.retain(|listed| listed.name != secret);
            Ok(Write::update(next).into())
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};

    use super::*;

    #[test]
    fn a_token_names_its_account() {
        let tokens = TokenSecrets::new(&rcgen::KeyPair::generate().unwrap().serialize_pem(), None).unwrap();
        let secret = Secret::from_json(&json!({"metadata": {"namespace": "team", "name": "token"}})).unwrap();
        let account = ServiceAccount::from_json(&json!({"metadata": {"name": "ci", "uid": "1"}})).unwrap();
        let filled = tokens.fill(&secret, &account).unwrap().to_json();
        let token = base64::prelude::BASE64_STANDARD.decode(filled["data"]["token"].as_str().unwrap()).unwrap();
        let claims = BASE64_URL_SAFE_NO_PAD.decode(token.split(|byte| *byte == b'.').nth(1).unwrap()).unwrap();
        let claims: serde_json::Value = serde_json::from_slice(&claims).unwrap();
        assert_eq!(claims["sub"], "system:serviceaccount:team:ci");
        assert_eq!(claims["kubernetes.io/serviceaccount/service-account.uid"], "1");
    }
}
