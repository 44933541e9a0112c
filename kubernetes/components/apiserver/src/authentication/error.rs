//! The errors of authentication. No variant holds a token or a key.

use std::path::PathBuf;

use jwt::KeyError;
use x509_parser::{
    error::{PEMError, X509Error},
    nom,
};

use super::{claims::ClaimError, signer::SignerError, verifier::VerifyError};
use crate::{config_file::FileError, outbound::WebhookError};

/// Why the authenticators cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("failed to load authentication configuration from file {path:?}: {source}")]
    Load { path: PathBuf, source: Box<ConfigError> },
    #[error("invalid authentication configuration: {0}")]
    Invalid(#[source] FileError),
    #[error(
        "anonymous: Forbidden: --anonymous-auth flag cannot be set when anonymous field is configured in \
         authentication configuration file"
    )]
    AnonymousConflict,
    #[error("anonymous: Forbidden: changed from initial configuration file")]
    AnonymousChanged,
    #[error(transparent)]
    IssuerSyntax(#[from] serde_json::Error),
    #[error("issuer {url}: {source}")]
    Issuer { url: String, source: ClaimError },
    #[error("cannot discover the issuer {url}: {source}")]
    IssuerDiscovery { url: String, source: VerifyError },
    #[error("the token file must have at least 3 columns (token, user name, user uid), found {found}")]
    TokenFileColumns { found: usize },
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Webhook(#[from] WebhookError),
    #[error("while setting up external-jwt-signer: {0}")]
    Signer(#[source] SignerError),
    #[error("the signer of tokens lets them live for {longest} s, and {needed} s are needed")]
    SignerExpiration { longest: i64, needed: i64 },
}

/// Why a CA bundle is unusable, or a client certificate is rejected.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("a certificate authority cannot be read: {0}")]
    AuthorityPem(#[source] PEMError),
    #[error("a certificate authority cannot be used: {0}")]
    InvalidAuthority(#[source] rustls::Error),
    #[error("no certificate authority can be used: {0}")]
    NoAuthority(#[source] rustls::server::VerifierBuilderError),
    #[error("there is no certificate")]
    Missing,
    #[error("verifying certificate failed: {0}")]
    Verification(#[source] rustls::Error),
    #[error(transparent)]
    Der(#[from] nom::Err<X509Error>),
    #[error(transparent)]
    Subject(#[from] pki::Error),
    #[error("expected 1 UID, but found multiple: {0:?}")]
    MultipleUids(Vec<String>),
    #[error("UID cannot be an empty string")]
    EmptyUid,
    #[error("x509: subject with cn={0} is not in the allowed list")]
    NameNotAllowed(String),
}
