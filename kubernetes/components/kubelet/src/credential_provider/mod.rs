//! Image credential provider plugins: programs that issue registry credentials, and the cache of their responses.

mod exec;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap},
    path::PathBuf,
    time::Duration,
};

use api_client::Client;
use api_types::{
    ApiObject, Str,
    authentication::{BoundObjectReference, TokenRequest, TokenRequestSpec},
    core::{Pod, ServiceAccount},
    meta::ObjectMeta,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::options::{
    Options,
    credential_providers::{CacheType, Provider, TokenAttributes},
};
use exec::CacheKeyType;
pub use exec::Login;

/// For a plugin's run together with the wait for its earlier runs.
const TIMEOUT: Duration = Duration::from_secs(60);
const API_TIMEOUT: Duration = Duration::from_secs(10);
const TOKEN_SECONDS: i64 = 3600;
/// Credentials that are bound to a token are dropped well before it expires.
const MAX_TOKEN_CACHE: Duration = Duration::from_secs(48 * 60);
const MAX_CACHE: Duration = Duration::from_secs(365 * 24 * 3600);

/// The messages are shown to the pod's owner, so none has the plugin's output.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot get the service account or its token: {0}")]
    Api(#[from] api_client::Error),
    #[error("it cannot be run: {0}")]
    Run(#[from] std::io::Error),
    #[error("it failed ({0}); the kubelet's log has its message")]
    Failed(std::process::ExitStatus),
    #[error("it did not respond within a minute")]
    Timeout,
    #[error("invalid response: {0}")]
    Response(&'static str),
}

/// Logins by the pattern of the images that they are for.
pub type Logins = BTreeMap<String, Login>;

pub struct Plugin {
    pub config: Provider,
    program: PathBuf,
    cache: Mutex<HashMap<(Identity, String), (Instant, Logins)>>,
    /// Held during a run, so that pods that start together share one response.
    running: tokio::sync::Mutex<()>,
}

/// Whom credentials are issued to. The default is the node.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Identity {
    account_uid: Str,
    annotations: BTreeMap<String, String>,
    /// Set if the credentials are bound to one pod's token.
    pod_uid: Str,
}

pub fn plugins(options: &Options) -> Vec<Plugin> {
    options.credential_providers().into_iter().map(|(program, config)| Plugin::new(program, config)).collect()
}

impl Plugin {
    fn new(program: PathBuf, config: Provider) -> Self {
        Self { config, program, cache: Mutex::default(), running: tokio::sync::Mutex::default() }
    }

    /// Whether the plugin issues credentials to this pod's service account, and not to the node.
    pub(crate) fn uses_service_account(&self, pod: &Pod) -> bool {
        self.config.token_attributes.is_some() && !pod.spec.service_account_name.is_empty()
    }

    /// Credentials that every pod on the node may use.
    pub(crate) async fn for_node(&self, repository: &str) -> Result<Logins, Error> {
        if self.config.token_attributes.as_ref().is_some_and(|token| token.require_service_account) {
            return Ok(Logins::new());
        }
        self.provide(Identity::default(), repository, async { Ok(None) }).await
    }

    /// Credentials for the pod's service account, and that account's uid. There are none if it lacks a required
    /// annotation.
    pub(crate) async fn for_pod(&self, client: &Client, pod: &Pod, repository: &str) -> Result<(Str, Logins), Error> {
        let Some(token) = &self.config.token_attributes else { return Ok(Default::default()) };
        let accounts = client.api::<ServiceAccount>();
        let account = within_timeout(accounts.get(pod.namespace(), &pod.spec.service_account_name)).await?;
        let required = &token.required_service_account_annotation_keys;
        if required.iter().any(|key| account.annotation(key).is_none()) {
            return Ok(Default::default());
        }
        let keys = required.iter().chain(&token.optional_service_account_annotation_keys);
        let identity = Identity {
            account_uid: account.metadata.uid.clone(),
            annotations: keys.filter_map(|key| Some((key.clone(), account.annotation(key)?.to_owned()))).collect(),
            pod_uid: if token.cache_type == CacheType::Token { pod.metadata.uid.clone() } else { Str::default() },
        };
        let token = async { request_token(client, pod, &account, token).await.map(Some) };
        let logins = self.provide(identity, repository, token).await?;
        Ok((account.metadata.uid.clone(), logins))
    }

    /// `token` is awaited only if the plugin has to run.
    async fn provide(
        &self,
        identity: Identity,
        repository: &str,
        token: impl Future<Output = Result<Option<String>, api_client::Error>>,
    ) -> Result<Logins, Error> {
        if let Some(logins) = self.cached(&identity, repository) {
            return Ok(logins);
        }
        let token = token.await?;
        let run = async {
            let _running = self.running.lock().await;
            match self.cached(&identity, repository) {
                Some(logins) => Ok(logins),
                None => self.run(identity, repository, token.as_deref()).await,
            }
        };
        tokio::time::timeout(TIMEOUT, run).await.map_err(|_| Error::Timeout)?
    }

    async fn run(&self, identity: Identity, repository: &str, token: Option<&str>) -> Result<Logins, Error> {
        let response = exec::run(&self.program, &self.config, repository, token, &identity.annotations).await?;
        let logins = response.auth.unwrap_or_default();
        let is_bound = !identity.pod_uid.is_empty();
        // Other pods of the account would get this pod's token from the cache.
        if !is_bound && logins.values().any(|login| Some(login.password.as_str()) == token) {
            return Err(Error::Response("the service account token as a password needs cacheType Token"));
        }
        let duration = response.cache_duration.as_ref().unwrap_or(&self.config.default_cache_duration);
        let duration = flags::duration(duration).ok_or(Error::Response("cacheDuration is not a duration"))?;
        let expires = Instant::now() + duration.min(if is_bound { MAX_TOKEN_CACHE } else { MAX_CACHE });
        let key = (identity, cache_key(response.cache_key_type, repository));
        self.cache.lock().insert(key, (expires, logins.clone()));
        Ok(logins)
    }

    fn cached(&self, identity: &Identity, repository: &str) -> Option<Logins> {
        let mut cache = self.cache.lock();
        let now = Instant::now();
        cache.retain(|_, (expires, _)| *expires > now);
        let keys = [CacheKeyType::Image, CacheKeyType::Registry, CacheKeyType::Global];
        keys.into_iter().find_map(|type_| Some(cache.get(&(identity.clone(), cache_key(type_, repository)))?.1.clone()))
    }
}

fn cache_key(type_: CacheKeyType, repository: &str) -> String {
    match type_ {
        CacheKeyType::Image => repository.to_owned(),
        CacheKeyType::Registry => repository.split('/').next().unwrap_or_default().to_owned(),
        CacheKeyType::Global => String::new(),
    }
}

async fn request_token(
    client: &Client,
    pod: &Pod,
    account: &ServiceAccount,
    attributes: &TokenAttributes,
) -> Result<String, api_client::Error> {
    let bound_to = BoundObjectReference {
        kind: pod.kind().into(),
        api_version: pod.api_version().into(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        ..BoundObjectReference::default()
    };
    let request = TokenRequest {
        // With the uid, an account that was created again in the meantime gets no token.
        metadata: ObjectMeta {
            uid: account.metadata.uid.clone(),
            ..ObjectMeta::named(pod.namespace(), account.name())
        },
        spec: TokenRequestSpec {
            audiences: [Str::from(attributes.service_account_token_audience.as_str())].into(),
            expiration_seconds: Some(TOKEN_SECONDS),
            bound_object_ref: Some(bound_to.into()),
            ..TokenRequestSpec::default()
        },
        ..TokenRequest::default()
    };
    let accounts = client.api::<ServiceAccount>();
    let issued: TokenRequest =
        within_timeout(accounts.create_subresource(pod.namespace(), account.name(), "token", &request)).await?;
    Ok(issued.status.token.into())
}

async fn within_timeout<T>(
    request: impl Future<Output = Result<T, api_client::Error>>,
) -> Result<T, api_client::Error> {
    tokio::time::timeout(API_TIMEOUT, request)
        .await
        .unwrap_or_else(|late| Err(api_client::Error::Transport(late.into())))
}
