//! The authorization flags.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, bail, ensure};
use apiserver::{AuthorizationMode, AuthorizationWebhook, Config, authorization::peer_from_kubeconfig};
use flags::Flags;

use crate::serving::read_file;

flags::declare! {
    pub const FLAGS = {
        /// An AuthorizationConfiguration. It excludes --authorization-mode and the --authorization-webhook-* flags.
        CONFIG_FILE: Option<PathBuf> = "authorization-config";
        /// The authorizers, in order: AlwaysAllow, AlwaysDeny, ABAC, Webhook, RBAC or Node.
        MODE: Vec<String> = "authorization-mode", default "AlwaysAllow";
        /// The policies for the mode ABAC, one JSON object per line.
        POLICY_FILE: Option<PathBuf> = "authorization-policy-file";
        /// How long the webhook's decision to allow a request is cached.
        WEBHOOK_AUTHORIZED_TTL: Duration = "authorization-webhook-cache-authorized-ttl", default "5m";
        /// How long the webhook's other decisions are cached.
        WEBHOOK_UNAUTHORIZED_TTL: Duration = "authorization-webhook-cache-unauthorized-ttl", default "30s";
        /// A kubeconfig for the mode Webhook.
        WEBHOOK_CONFIG_FILE: Option<PathBuf> = "authorization-webhook-config-file";
        /// The version of the SubjectAccessReviews that the webhook receives.
        WEBHOOK_VERSION: String = "authorization-webhook-version", default "v1beta1";
    }
}

/// The flags that `--authorization-config` replaces.
const REPLACED_BY_CONFIG: [&str; 5] = [
    MODE.name,
    WEBHOOK_AUTHORIZED_TTL.name,
    WEBHOOK_UNAUTHORIZED_TTL.name,
    WEBHOOK_CONFIG_FILE.name,
    WEBHOOK_VERSION.name,
];

/// Call this after the authentication flags are applied, because it may turn anonymous requests off.
pub fn apply(flags: &Flags, config: &mut Config) -> anyhow::Result<()> {
    config.authorization_file = flags.get(CONFIG_FILE)?;
    config.authorization = modes(flags)?;
    let allows_all = config.authorization.iter().any(|mode| matches!(mode, AuthorizationMode::AlwaysAllow));
    if allows_all && config.authorization_file.is_none() && config.anonymous != Some(false) {
        tracing::warn!("anonymous requests are refused, since AlwaysAllow would let them do everything");
        config.anonymous = Some(false);
    }
    Ok(())
}

fn modes(flags: &Flags) -> anyhow::Result<Vec<AuthorizationMode>> {
    if flags.has(CONFIG_FILE) {
        ensure!(
            !REPLACED_BY_CONFIG.iter().any(|name| flags.is_given(name)),
            "{CONFIG_FILE} can not be specified when {MODE} or --authorization-webhook-* flags are defined"
        );
        return Ok(Vec::new());
    }
    let names = flags.get(MODE)?;
    for (flag, mode) in [(POLICY_FILE, "ABAC"), (WEBHOOK_CONFIG_FILE, "Webhook")] {
        if flags.get(flag)?.is_some() && !names.iter().any(|name| name == mode) {
            bail!("cannot specify {flag} without mode {mode}");
        }
    }
    if names.iter().enumerate().any(|(index, name)| names[..index].contains(name)) {
        bail!("authorization-mode {names:?} has mode specified more than once");
    }
    names.iter().map(|name| mode(flags, name)).collect()
}

fn mode(flags: &Flags, name: &str) -> anyhow::Result<AuthorizationMode> {
    Ok(match name {
        "AlwaysAllow" => AuthorizationMode::AlwaysAllow,
        "AlwaysDeny" => AuthorizationMode::AlwaysDeny,
        "Node" => AuthorizationMode::Node,
        "RBAC" => AuthorizationMode::Rbac,
        "ABAC" => {
            let policies = read_file(flags, POLICY_FILE)?;
            let policies = policies.context("authorization-mode ABAC's authorization policy file not passed")?;
            AuthorizationMode::Abac(String::from_utf8(policies)?)
        }
        "Webhook" => {
            let path = flags.get(WEBHOOK_CONFIG_FILE)?;
            let path = path.context("authorization-mode Webhook's authorization config file not passed")?;
            AuthorizationMode::Webhook(AuthorizationWebhook {
                peer: peer_from_kubeconfig(&path).map_err(anyhow::Error::msg)?,
                version: flags.get(WEBHOOK_VERSION)?,
                conditions: Vec::new(),
                timeout: Duration::from_secs(30),
                allowed_for: flags.get(WEBHOOK_AUTHORIZED_TTL)?,
                refused_for: flags.get(WEBHOOK_UNAUTHORIZED_TTL)?,
                is_required: false,
            })
        }
        unknown => bail!("authorization-mode {unknown:?} is not a valid mode"),
    })
}
