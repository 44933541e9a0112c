//! The authentication flags, except those for certificates and service accounts.

use std::{path::PathBuf, time::Duration};

use anyhow::{bail, ensure};
use apiserver::{Config, TokenWebhook, authorization::peer_from_kubeconfig};
use flags::Flags;
use serde_json::{Value, json};

use crate::serving::read_file;

flags::declare! {
    pub const FLAGS = {
        /// Serves requests without credentials as system:anonymous. On by default, except with AlwaysAllow.
        ANONYMOUS_AUTH: Option<bool> = "anonymous-auth";
        /// An AuthenticationConfiguration with JWT issuers. It excludes the --oidc-* flags.
        AUTHENTICATION_CONFIG: Option<PathBuf> = "authentication-config";
        /// How long the token webhook's responses are cached.
        WEBHOOK_CACHE_TTL: Duration = "authentication-token-webhook-cache-ttl", default "2m";
        /// A kubeconfig for a webhook that reviews bearer tokens.
        WEBHOOK_CONFIG_FILE: Option<PathBuf> = "authentication-token-webhook-config-file";
        /// The version of the TokenReviews that the webhook receives.
        WEBHOOK_VERSION: String = "authentication-token-webhook-version", default "v1beta1";
        /// Accepts the bootstrap tokens that are stored as Secrets in kube-system.
        BOOTSTRAP_TOKENS: bool = "enable-bootstrap-token-auth", default "false";
        /// A CSV file of static tokens: token, user, UID and optionally groups.
        TOKEN_AUTH_FILE: Option<PathBuf> = "token-auth-file";
    }
}

flags::declare! {
    pub const OIDC_FLAGS = {
        /// The certificate authority of the OIDC issuer.
        OIDC_CA_FILE: Option<PathBuf> = "oidc-ca-file";
        /// The audience that OIDC tokens must have.
        OIDC_CLIENT_ID: Option<String> = "oidc-client-id";
        /// The claim that holds the user's groups.
        OIDC_GROUPS_CLAIM: Option<String> = "oidc-groups-claim";
        /// A prefix for the names of those groups.
        OIDC_GROUPS_PREFIX: Option<String> = "oidc-groups-prefix";
        /// The HTTPS URL of the OIDC issuer.
        OIDC_ISSUER_URL: Option<String> = "oidc-issuer-url";
        /// Claims that a token must have, with their values.
        OIDC_REQUIRED_CLAIM: Vec<(String, String)> = "oidc-required-claim";
        /// The accepted signature algorithms.
        OIDC_SIGNING_ALGS: Vec<String> = "oidc-signing-algs", default "RS256";
        /// The claim that holds the user name.
        OIDC_USERNAME_CLAIM: String = "oidc-username-claim", default "sub";
        /// A prefix for user names, or - for none. By default the issuer's URL and #, unless the claim is email.
        OIDC_USERNAME_PREFIX: Option<String> = "oidc-username-prefix";
    }
}

const ALGORITHMS: [&str; 9] = ["RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "PS256", "PS384", "PS512"];

pub fn apply(flags: &Flags, config: &mut Config) -> anyhow::Result<()> {
    config.anonymous = flags.get(ANONYMOUS_AUTH)?;
    config.bootstrap_tokens = flags.get(BOOTSTRAP_TOKENS)?;
    config.token_file = read_file(flags, TOKEN_AUTH_FILE)?.map(String::from_utf8).transpose()?;
    config.authentication_file = flags.get(AUTHENTICATION_CONFIG)?;
    config.jwt_issuers = oidc_issuer(flags)?.into_iter().collect();
    config.jwt_algorithms = flags.get(OIDC_SIGNING_ALGS)?;
    config.token_webhook = token_webhook(flags)?;
    Ok(())
}

/// Converts the `--oidc-*` flags to a `jwt` entry of an `AuthenticationConfiguration`.
fn oidc_issuer(flags: &Flags) -> anyhow::Result<Option<Value>> {
    let has_oidc = OIDC_FLAGS.iter().any(|declaration| flags.is_given(declaration.flag.name));
    if flags.has(AUTHENTICATION_CONFIG) {
        ensure!(!has_oidc, "authentication-config file and oidc-* flags are mutually exclusive");
        return Ok(None);
    }
    let (Some(url), Some(client_id)) = (flags.get(OIDC_ISSUER_URL)?, flags.get(OIDC_CLIENT_ID)?) else {
        ensure!(
            !has_oidc,
            "oidc-issuer-url and oidc-client-id must be specified together when any oidc-* flags are set"
        );
        return Ok(None);
    };
    if let Some(unknown) = flags.get(OIDC_SIGNING_ALGS)?.iter().find(|name| !ALGORITHMS.contains(&name.as_str())) {
        bail!("oidc: unsupported signing alg: {unknown:?}");
    }
    let claim = flags.get(OIDC_USERNAME_CLAIM)?;
    let prefix = match flags.get(OIDC_USERNAME_PREFIX)?.as_deref() {
        Some("-") => String::new(),
        Some(prefix) => prefix.to_owned(),
        None if claim == "email" => String::new(),
        // Two issuers may use the same name for different users.
        None => format!("{url}#"),
    };
    let mut issuer = json!({
        "issuer": {"url": url, "audiences": [client_id]},
        "claimMappings": {"username": {"claim": claim, "prefix": prefix}},
    });
    if let Some(claim) = flags.get(OIDC_GROUPS_CLAIM)? {
        let prefix = flags.get(OIDC_GROUPS_PREFIX)?.unwrap_or_default();
        issuer["claimMappings"]["groups"] = json!({"claim": claim, "prefix": prefix});
    }
    if let Some(authority) = read_file(flags, OIDC_CA_FILE)? {
        issuer["issuer"]["certificateAuthority"] = String::from_utf8(authority)?.into();
    }
    let required = flags.get(OIDC_REQUIRED_CLAIM)?.into_iter();
    let required: Vec<Value> = required.map(|(claim, value)| json!({"claim": claim, "requiredValue": value})).collect();
    issuer["claimValidationRules"] = required.into();
    Ok(Some(issuer))
}

fn token_webhook(flags: &Flags) -> anyhow::Result<Option<TokenWebhook>> {
    let Some(path) = flags.get(WEBHOOK_CONFIG_FILE)? else { return Ok(None) };
    Ok(Some(TokenWebhook {
        peer: peer_from_kubeconfig(&path).map_err(anyhow::Error::msg)?,
        version: flags.get(WEBHOOK_VERSION)?,
        kept_for: flags.get(WEBHOOK_CACHE_TTL)?,
    }))
}
