//! Authentication. The first authenticator that accepts a credential decides; without one the user is anonymous.
//!
//! The order is: front proxy headers, client certificate, bearer token (token file, service account, bootstrap token,
//! OIDC, webhook). An invalid credential is rejected and never treated as anonymous.

mod aggregate;
mod bootstrap_token;
mod certificate;
mod claims;
mod configuration;
mod discovery;
mod error;
mod front_proxy;
mod keys;
mod lookup;
mod oidc;
mod review;
mod service_account;
mod signer;
mod token_file;
mod token_request;
mod tokens;
mod verifier;
mod webhook;

use std::sync::Arc;

use futures::future::OptionFuture;
use http::request::Parts;
use parking_lot::{Mutex, RwLock};

pub use self::error::ConfigError;
pub(crate) use self::{
    aggregate::texts as aggregate,
    certificate::common_name,
    front_proxy::{HeaderError, extra as extra_headers, text as header_text},
    review::user_info,
    service_account::{groups as service_account_groups, username},
};
use self::{
    certificate::Certificates,
    configuration::{Anonymous, Configuration},
    front_proxy::FrontProxy,
    lookup::Failure,
    tokens::Tokens,
};
use crate::{
    api::{PeerCertificates, Status, User},
    config::Config,
    config_file::{ReloadableFile, read},
    loopback::View,
};

pub(crate) const AUTHENTICATED: &str = "system:authenticated";
pub(crate) const UNAUTHENTICATED: &str = "system:unauthenticated";
pub(crate) const ANONYMOUS: &str = "system:anonymous";

/// Turns a request's credentials into a user.
pub struct Authenticator {
    front_proxy: RwLock<Option<FrontProxy>>,
    certificates: RwLock<Option<Certificates>>,
    tokens: Tokens,
    documents: Option<discovery::Documents>,
    anonymous: Arc<User>,
    /// Whether, and for which paths, anonymous requests are allowed.
    anonymous_config: Anonymous,
    /// The field `anonymous` that the configuration file had at the start.
    anonymous_in_file: Option<Anonymous>,
    configuration: Mutex<Option<ReloadableFile>>,
    /// The service account issuers.
    service_account_issuers: Vec<String>,
}

impl Authenticator {
    pub fn new(config: &Config, view: Arc<dyn View>) -> Result<Self, ConfigError> {
        let service_account_issuers =
            config.service_accounts.as_ref().map(|own| own.issuers.clone()).unwrap_or_default();
        let mut configured = Configuration::default();
        let mut followed = None;
        if let Some(path) = &config.authentication_file {
            let text = read(path)?;
            let failed = |error| ConfigError::Load { path: path.clone(), source: Box::new(error) };
            configured = Configuration::read(&text, &service_account_issuers).map_err(failed)?;
            followed = Some(ReloadableFile::new(path, text));
        }
        let anonymous_config = match (&configured.anonymous, config.anonymous) {
            (Some(_), Some(_)) => return Err(ConfigError::AnonymousConflict),
            (Some(anonymous), None) => anonymous.clone(),
            (None, given) => Anonymous { enabled: given.unwrap_or(true), ..Anonymous::default() },
        };
        let tokens = Tokens::new(config, &configured, view)?;
        let name = ANONYMOUS.to_owned();
        let groups = vec![UNAUTHENTICATED.to_owned()];
        let authenticator = Self {
            front_proxy: RwLock::default(),
            certificates: RwLock::default(),
            documents: tokens.service_accounts().and_then(|accounts| discovery::Documents::new(config, accounts)),
            tokens,
            anonymous: Arc::new(User { name, groups, ..User::default() }),
            anonymous_config,
            anonymous_in_file: configured.anonymous,
            configuration: Mutex::new(followed),
            service_account_issuers,
        };
        authenticator.renew(config)?;
        Ok(authenticator)
    }

    /// Reloads the client and front proxy CAs from `config`. The change also applies to open connections.
    pub fn renew(&self, config: &Config) -> Result<(), ConfigError> {
        let front_proxy = config.front_proxy.as_ref().map(FrontProxy::new).transpose()?;
        *self.certificates.write() = config.client_ca.as_deref().map(Certificates::new).transpose()?;
        *self.front_proxy.write() = front_proxy;
        Ok(())
    }

    /// Reloads the keys that sign and verify service account tokens from `config`.
    pub(crate) fn renew_token_keys(&self, config: &Config) -> Result<(), ConfigError> {
        self.tokens.replace_keys(config)
    }

    /// Whether a client CA has signed this certificate.
    pub(crate) fn trusts(&self, peer: &PeerCertificates) -> bool {
        self.certificates.read().as_ref().is_some_and(|certificates| certificates.trusts(peer))
    }

    /// The user of a valid client certificate, whatever the request's headers say.
    pub(crate) fn certificate_user(&self, peer: &PeerCertificates) -> Option<Arc<User>> {
        self.certificates.read().as_ref()?.authenticate(peer).ok()?
    }

    /// Starts the service account authenticator and waits for the external signer, if any.
    pub async fn start(&self) -> Result<(), ConfigError> {
        match self.tokens.service_accounts() {
            Some(accounts) => accounts.start().await,
            None => Ok(()),
        }
    }

    /// Reloads the authentication configuration file and the external signer's keys while the server runs.
    pub async fn follow(&self) {
        let signer = self.tokens.service_accounts().and_then(|accounts| accounts.keys.external());
        tokio::join!(self.watch_file(), OptionFuture::from(signer.map(|signer| signer.follow())));
    }

    async fn watch_file(&self) {
        let Some(mut file) = self.configuration.lock().take() else { return };
        loop {
            let text = file.changed().await;
            match self.reload(&text).await {
                Ok(()) => file.take(text),
                Err(why) => file.refuse(&why),
            }
        }
    }

    async fn reload(&self, text: &[u8]) -> Result<(), ConfigError> {
        let configured = Configuration::read(text, &self.service_account_issuers)?;
        if configured.anonymous != self.anonymous_in_file {
            return Err(ConfigError::AnonymousChanged);
        }
        self.tokens.replace_issuers(&configured).await
    }

    /// Fails with 401 for an invalid credential, and with 503 for a token that cannot be verified at the moment.
    pub async fn authenticate(&self, parts: &Parts) -> Result<Arc<User>, Status> {
        let mut errors: Vec<String> = Vec::new();
        if let Some(peer) = parts.extensions.get::<PeerCertificates>().filter(|peer| !peer.0.is_empty()) {
            if let Some(proxy) = &*self.front_proxy.read() {
                match proxy.authenticate(peer, &parts.headers) {
                    Ok(Some(user)) => return Ok(user),
                    Ok(None) => {}
                    Err(error) if proxy.is_proxied(peer, &parts.headers) => {
                        tracing::debug!(%error, "invalid front proxy headers");
                        return Err(Status::unauthorized());
                    }
                    Err(error) => errors.push(error.to_string()),
                }
            }
            match self.certificates.read().as_ref().map(|certificates| certificates.authenticate(peer)) {
                Some(Ok(Some(user))) => return Ok(user),
                Some(Err(error)) => errors.push(error.to_string()),
                Some(Ok(None)) | None => {}
            }
            if !errors.is_empty() {
                let subject = common_name(&peer.0[0]).unwrap_or_default();
                tracing::warn!(?subject, error = aggregate(&errors), "refused a client's certificate");
            }
        }
        match tokens::from_headers(&parts.headers) {
            Ok(Some(token)) => match self.tokens.authenticate(&token).await {
                Ok(user) => return Ok(user),
                Err(Failure::Invalid(error)) => errors.push(error),
                Err(Failure::Unavailable(cause)) => return Err(lookup::unavailable(&cause)),
            },
            Ok(None) => {}
            Err(error) => errors.push(error.to_string()),
        }
        if errors.is_empty() {
            let Anonymous { enabled, conditions } = &self.anonymous_config;
            let is_allowed = *enabled
                && (conditions.is_empty() || conditions.iter().any(|condition| condition.path == parts.uri.path()));
            return if is_allowed { Ok(self.anonymous.clone()) } else { Err(Status::unauthorized()) };
        }
        tracing::debug!(error = aggregate(&errors), "authentication failed");
        Err(Status::unauthorized())
    }

    /// Removes credentials from the headers, so that they do not reach a pod or server that the request is proxied to.
    pub(crate) fn remove_credentials(&self, headers: &mut http::HeaderMap) {
        tokens::remove(headers);
        if let Some(proxy) = &*self.front_proxy.read() {
            proxy.remove(headers);
        }
    }

    /// Returns the service account issuer discovery document at `path`.
    pub(crate) fn document(&self, path: &str) -> Option<discovery::Document> {
        self.documents.as_ref()?.get(path, &self.tokens.service_accounts()?.keys)
    }
}

/// Adds `system:authenticated`, unless the user is anonymous or already has it or `system:unauthenticated`.
fn authenticated(mut user: User) -> User {
    let is_marker = |group: &String| group == AUTHENTICATED || group == UNAUTHENTICATED;
    if user.name != ANONYMOUS && !user.groups.iter().any(is_marker) {
        user.groups.push(AUTHENTICATED.to_owned());
    }
    user
}

#[cfg(test)]
mod tests;
