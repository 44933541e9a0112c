//! What is kept in `kube-system`: the account's key, the certificates, the pending challenges and the backoff.

use api_client::{Client, Error, Patch};
use api_types::{
    ApiObject as _, BuiltIn,
    core::{ConfigMap, Secret, SecretType},
    meta::ObjectMeta,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject as _};
use serde_json::json;

use super::{Failure, backoff::Backoff};
use crate::{
    certificate::Checked,
    config::Pem,
    plan::acme::{CHALLENGES, NAMESPACE, Wanted, digest},
};

pub const BACKOFF: &str = "rudder-acme-backoff";
const BACKOFF_KEY: &str = "state";
/// Marks the Secrets of certificates.
pub const LABEL: &str = "rudder.io/acme";
const DIRECTORY: &str = "rudder.io/acme-directory";

async fn find<K: BuiltIn>(client: &Client, name: &str) -> Result<Option<K>, Error> {
    match client.api().get(NAMESPACE, name).await {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

async fn put<K: BuiltIn>(client: &Client, object: &K) -> Result<K, Error> {
    match client.api().update(object).await {
        Err(error) if error.is_not_found() => client.api().create(object).await,
        result => result,
    }
}

/// A new key is stored before the authority sees it, so an interruption leaves no account behind.
pub async fn account_key(client: &Client, directory: &str) -> Result<PrivatePkcs8KeyDer<'static>, Failure> {
    let name = format!("rudder-acme-account-{}", digest(&[directory]));
    let secret = match find::<Secret>(client, &name).await? {
        Some(secret) => secret,
        None => {
            let key = rcgen::KeyPair::generate()?.serialize_pem();
            let mut metadata = ObjectMeta::named(NAMESPACE, &name);
            metadata.annotations.insert(DIRECTORY, directory);
            client.api().create(&Secret { metadata, data: [("key", key.as_str())].into(), ..Secret::default() }).await?
        }
    };
    let key = secret.data.get("key").and_then(|pem| PrivatePkcs8KeyDer::from_pem_slice(pem).ok());
    key.ok_or(Failure::Unreadable { kind: "Secret", name })
}

pub async fn read_backoff(client: &Client) -> Result<Backoff, Failure> {
    let Some(stored) = find::<ConfigMap>(client, BACKOFF).await? else { return Ok(Backoff::default()) };
    serde_json::from_str(stored.data.get_str(BACKOFF_KEY).unwrap_or_default())
        .map_err(|_| Failure::Unreadable { kind: "ConfigMap", name: BACKOFF.into() })
}

pub async fn write_backoff(client: &Client, backoff: &Backoff) -> Result<(), Error> {
    let mut stored = ConfigMap { metadata: ObjectMeta::named(NAMESPACE, BACKOFF), ..ConfigMap::default() };
    stored.data.insert(BACKOFF_KEY, json!(backoff).to_string());
    put(client, &stored).await.map(drop)
}

pub async fn clear_challenges(client: &Client) -> Result<(), Error> {
    let empty = ConfigMap { metadata: ObjectMeta::named(NAMESPACE, CHALLENGES), ..ConfigMap::default() };
    put(client, &empty).await.map(drop)
}

pub async fn add_challenge(client: &Client, wanted: &Wanted, answer: &str) -> Result<(), Error> {
    let patch = Patch::Merge(json!({"data": {&wanted.name: answer}}));
    client.api::<ConfigMap>().patch(NAMESPACE, CHALLENGES, &patch).await.map(drop)
}

pub async fn write_certificate(client: &Client, wanted: &Wanted, directory: &str, pem: &Pem) -> Result<Secret, Error> {
    let mut metadata = ObjectMeta::named(NAMESPACE, &wanted.name);
    metadata.labels.insert(LABEL, "certificate");
    metadata.annotations.insert(DIRECTORY, directory);
    metadata.annotations.insert("rudder.io/acme-host", wanted.host.as_str());
    metadata.annotations.insert("rudder.io/acme-namespace", wanted.namespace.as_str());
    let data = [("tls.crt", pem.chain.as_str()), ("tls.key", pem.key.as_str())].into();
    put(client, &Secret { metadata, type_: SecretType::TLS, data, ..Secret::default() }).await
}

/// The start and the end of a stored certificate's validity, in seconds since the Unix epoch.
pub fn validity(secret: &Secret) -> Option<(i64, i64)> {
    let leaf = CertificateDer::from_pem_slice(secret.data.get("tls.crt")?).ok()?;
    let (_, parsed) = x509_parser::parse_x509_certificate(&leaf).ok()?;
    Some((parsed.validity().not_before.timestamp(), parsed.validity().not_after.timestamp()))
}

/// After two thirds of the certificate's life, or at once if it is unreadable or from another authority.
pub fn renewal_time(secret: &Secret, directory: &str) -> i64 {
    let is_kept = secret.annotation(DIRECTORY) == Some(directory) && Checked::new(secret).leaf.is_ok();
    validity(secret).filter(|_| is_kept).map_or(0, |(start, end)| end - (end - start) / 3)
}
