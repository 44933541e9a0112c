//! Service account issuer discovery: the OIDC configuration document and the JWKS.

use std::{collections::BTreeSet, time::Duration};

use serde_json::{Value, json};

use super::{keys::Keys, service_account::ServiceAccounts};
use crate::config::Config;

const JWKS_PATH: &str = "/openid/v1/jwks";

pub struct Documents {
    issuer: String,
    keys_url: String,
}

pub struct Document {
    pub media_type: &'static str,
    pub text: String,
    pub kept_for: Duration,
}

impl Documents {
    /// Returns `None` if the issuer is not an HTTPS URL without query and fragment.
    pub fn new(config: &Config, accounts: &ServiceAccounts) -> Option<Self> {
        let issuer = accounts.issuers.first().filter(|issuer| issuer.starts_with("https://"))?;
        if issuer.contains(['?', '#']) {
            return None;
        }
        let address = config.advertise.or(config.listen.map(|listen| listen.ip()));
        let host = match (address, config.listen) {
            (Some(address), Some(listen)) => std::net::SocketAddr::new(address, listen.port()).to_string(),
            _ => "kubernetes.default.svc".to_owned(),
        };
        let keys_url = accounts.keys_url.clone().unwrap_or_else(|| format!("https://{host}{JWKS_PATH}"));
        Some(Self { issuer: issuer.clone(), keys_url })
    }

    pub fn get(&self, path: &str, keys: &Keys) -> Option<Document> {
        let (keys, kept_for) = keys.all();
        let keys = keys.iter().filter(|key| key.is_published);
        let (media_type, document) = match path {
            "/.well-known/openid-configuration" => {
                let algorithms: BTreeSet<&str> = keys.map(|key| key.algorithm()).collect();
                let issuer = json!({
                    "issuer": self.issuer,
                    "jwks_uri": self.keys_url,
                    "response_types_supported": ["id_token"],
                    "subject_types_supported": ["public"],
                    "id_token_signing_alg_values_supported": algorithms,
                });
                ("application/json", issuer)
            }
            JWKS_PATH => {
                ("application/jwk-set+json", json!({"keys": keys.map(|key| key.to_jwk()).collect::<Vec<Value>>()}))
            }
            _ => return None,
        };
        Some(Document { media_type, text: document.to_string(), kept_for })
    }
}
