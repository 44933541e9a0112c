//! The OpenID Connect (OIDC) authenticator: verifies a JWT and maps its claims to a user.

use std::{collections::HashMap, sync::Arc};

use jwt::Token;
use parking_lot::Mutex;
use schema::{ObjectExt, time::Time};
use serde_json::Value;

use super::{
    claims::{self, ClaimError, Claims},
    configuration::JwtAuthenticator,
    error::ConfigError,
    verifier::{Requirements, TIMEOUT, Verifier, VerifyError},
};
use crate::{
    api::User,
    loopback::View,
    outbound::{WebhookError, webhook_client::WebhookClient},
    transport::{Network, Peer},
};

/// The maximum number of distributed claim issuers whose keys are cached.
const SOURCES_MAX: usize = 64;

/// Why a token of a known issuer is rejected.
#[derive(Debug, thiserror::Error)]
pub enum OidcError {
    #[error("oidc: verify token: {0}")]
    Verify(#[from] VerifyError),
    #[error("oidc: could not expand distributed claims: {0}")]
    DistributedClaim(#[from] DistributedClaimError),
    #[error(transparent)]
    Claim(#[from] ClaimError),
}

/// Why a distributed claim cannot be resolved.
#[derive(Debug, thiserror::Error)]
pub enum DistributedClaimError {
    #[error("while getting distributed claim {claim:?}: {source}")]
    Request { claim: String, source: WebhookError },
    #[error("{endpoint} has answered with no token")]
    NoToken { endpoint: String },
    #[error("verify distributed claim token: {0}")]
    Verify(#[source] VerifyError),
    #[error("jwt returned by distributed claim endpoint {endpoint:?} did not contain claim: {claim}")]
    Absent { endpoint: String, claim: String },
}

pub struct JwtIssuer {
    verifier: Verifier,
    requirements: Requirements,
    claims: Claims,
    /// Empty if groups are not mapped from a claim.
    groups_claim: String,
    /// Verifiers for distributed claims, by issuer URL.
    sources: Mutex<HashMap<String, Arc<Verifier>>>,
}

impl JwtIssuer {
    pub fn new(entry: &JwtAuthenticator, algorithms: &[String], view: &Arc<dyn View>) -> Result<Self, ConfigError> {
        let url = &entry.issuer.url;
        let authority = &entry.issuer.certificate_authority;
        let ca = (!authority.is_empty()).then(|| authority.as_bytes().to_vec());
        let network = match entry.issuer.egress_selector_type.as_str() {
            "controlplane" => Network::ControlPlane,
            "cluster" => Network::Cluster,
            _ => Network::Outside,
        };
        let remote = WebhookClient::new(&Peer { url: url.clone(), ca, network, ..Peer::default() }, view)?;
        Ok(Self {
            verifier: Verifier::new(url, &entry.issuer.discovery_url),
            requirements: Requirements {
                audiences: entry.issuer.audiences.clone(),
                algorithms: algorithms.to_vec(),
                remote,
            },
            claims: Claims::new(entry).map_err(|source| ConfigError::Issuer { url: url.clone(), source })?,
            groups_claim: entry.claim_mappings.groups.claim.clone(),
            sources: Mutex::default(),
        })
    }

    /// Fetches the issuer's discovery document, which shows that its URL and CA are right.
    pub async fn discover(&self) -> Result<(), ConfigError> {
        let unreachable = |source| ConfigError::IssuerDiscovery { url: self.verifier.url.clone(), source };
        self.verifier.discover(&self.requirements.remote).await.map(drop).map_err(unreachable)
    }

    /// Returns `None` if the token is not from this issuer.
    pub async fn authenticate(&self, text: &str, now: Time) -> Result<Option<User>, OidcError> {
        let Some(token) = Token::parse(text) else { return Ok(None) };
        if claims::issuer(&token.claims) != self.verifier.url {
            return Ok(None);
        }
        self.verifier.verify(&token, &self.requirements, now).await?;
        let mut claims = token.claims;
        let groups = self.distributed_groups(&claims, now).await;
        if let Some(groups) = groups? {
            claims[&self.groups_claim] = groups;
        }
        Ok(Some(self.claims.user(&claims)?))
    }

    /// Resolves a distributed groups claim: the token names an endpoint that returns a second JWT with the groups.
    async fn distributed_groups(&self, claims: &Value, now: Time) -> Result<Option<Value>, DistributedClaimError> {
        let name = &self.groups_claim;
        let source = &claims["_claim_sources"][claims["_claim_names"][name].text("")];
        let endpoint = source.text("/endpoint");
        if name.is_empty() || claims.get(name).is_some() || endpoint.is_empty() {
            return Ok(None);
        }
        let text = self.requirements.remote.get_text(endpoint, source.text("/access_token"), TIMEOUT).await;
        let text = text.map_err(|source| DistributedClaimError::Request { claim: name.clone(), source })?;
        let mut token = Token::parse(text.trim())
            .ok_or_else(|| DistributedClaimError::NoToken { endpoint: endpoint.to_owned() })?;
        let verifier = self.source(claims::issuer(&token.claims));
        let verified = verifier.verify(&token, &self.requirements, now).await;
        verified.map_err(DistributedClaimError::Verify)?;
        let missing_claim = || DistributedClaimError::Absent { endpoint: endpoint.to_owned(), claim: name.clone() };
        token.claims.get_mut(name).map(|groups| Some(groups.take())).ok_or_else(missing_claim)
    }

    fn source(&self, url: &str) -> Arc<Verifier> {
        let mut sources = self.sources.lock();
        if sources.len() >= SOURCES_MAX && !sources.contains_key(url) {
            sources.clear();
        }
        sources.entry(url.to_owned()).or_insert_with(|| Arc::new(Verifier::new(url, ""))).clone()
    }
}
