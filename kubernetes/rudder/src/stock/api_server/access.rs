//! Flags about who a client is and what they may do.

use std::{path::Path, time::Duration};

use anyhow::{Context as _, anyhow, bail};
use apiserver::{AuthorizationMode, AuthorizationWebhook, Config, TokenWebhook, authorization::peer};
use flags::{Flag, Flags};
use serde_json::{Value, json};

use crate::stock::file;

pub const FLAGS: &[Flag] = &[
    Flag::switch("anonymous-auth"),
    Flag::value("authentication-config"),
    Flag::value("authentication-token-webhook-cache-ttl"),
    Flag::value("authentication-token-webhook-config-file"),
    Flag::value("authentication-token-webhook-version"),
    Flag::value("authorization-config"),
    Flag::list("authorization-mode"),
    Flag::value("authorization-policy-file"),
    Flag::value("authorization-webhook-cache-authorized-ttl"),
    Flag::value("authorization-webhook-cache-unauthorized-ttl"),
    Flag::value("authorization-webhook-config-file"),
    Flag::value("authorization-webhook-version"),
    Flag::switch("enable-bootstrap-token-auth"),
    Flag::value("encryption-provider-config"),
    Flag::switch("encryption-provider-config-automatic-reload"),
    Flag::value("oidc-ca-file"),
    Flag::value("oidc-client-id"),
    Flag::value("oidc-groups-claim"),
    Flag::value("oidc-groups-prefix"),
    Flag::value("oidc-issuer-url"),
    Flag::list("oidc-required-claim"),
    Flag::list("oidc-signing-algs"),
    Flag::value("oidc-username-claim"),
    Flag::value("oidc-username-prefix"),
    Flag::value("token-auth-file"),
];

const OIDC: [&str; 9] = [
    "oidc-ca-file",
    "oidc-client-id",
    "oidc-groups-claim",
    "oidc-groups-prefix",
    "oidc-issuer-url",
    "oidc-required-claim",
    "oidc-signing-algs",
    "oidc-username-claim",
    "oidc-username-prefix",
];
const ALGORITHMS: [&str; 9] = ["RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "PS256", "PS384", "PS512"];
/// What a file of modes takes the place of.
const MODES: [&str; 5] = [
    "authorization-mode",
    "authorization-webhook-cache-authorized-ttl",
    "authorization-webhook-cache-unauthorized-ttl",
    "authorization-webhook-config-file",
    "authorization-webhook-version",
];
const FIRST_VERSION: &str = "v1beta1";

pub fn fill(flags: &Flags, config: &mut Config) -> anyhow::Result<()> {
    config.anonymous = flags.switch("anonymous-auth");
    config.bootstrap_tokens = flags.switch("enable-bootstrap-token-auth").unwrap_or(false);
    config.token_file = file(flags, "token-auth-file")?.map(String::from_utf8).transpose()?;
    config.authentication_file = flags.text("authentication-config").map(Into::into);
    config.jwt_issuers = issuer(flags)?.into_iter().collect();
    config.jwt_algorithms = match flags.list("oidc-signing-algs") {
        [] => vec!["RS256".to_owned()],
        given => given.to_vec(),
    };
    config.token_webhook = token_webhook(flags)?;
    config.authorization_file = flags.text("authorization-config").map(Into::into);
    config.authorization = modes(flags)?;
    let is_open = config.authorization.iter().any(|mode| matches!(mode, AuthorizationMode::AlwaysAllow));
    if is_open && config.authorization_file.is_none() && config.anonymous != Some(false) {
        tracing::warn!("anonymous requests are refused, since AlwaysAllow would let them do everything");
        config.anonymous = Some(false);
    }
    let reloads = flags.switch("encryption-provider-config-automatic-reload").unwrap_or(false);
    config.encryption = flags.text("encryption-provider-config").map(|path| (path.into(), reloads));
    if reloads && config.encryption.is_none() {
        bail!("--encryption-provider-config-automatic-reload must be set with --encryption-provider-config");
    }
    Ok(())
}

/// An entry `jwt` as an `AuthenticationConfiguration` has it.
fn issuer(flags: &Flags) -> anyhow::Result<Option<Value>> {
    let is_given = OIDC.iter().any(|flag| flags.is_given(flag));
    if flags.is_given("authentication-config") {
        if is_given {
            bail!("authentication-config file and oidc-* flags are mutually exclusive");
        }
        return Ok(None);
    }
    let (Some(url), Some(client)) = (flags.text("oidc-issuer-url"), flags.text("oidc-client-id")) else {
        if is_given {
            bail!("oidc-issuer-url and oidc-client-id must be specified together when any oidc-* flags are set");
        }
        return Ok(None);
    };
    if let Some(unknown) = flags.list("oidc-signing-algs").iter().find(|name| !ALGORITHMS.contains(&name.as_str())) {
        bail!("oidc: unsupported signing alg: {unknown:?}");
    }
    let claim = flags.text("oidc-username-claim").unwrap_or("sub");
    let prefix = match flags.text("oidc-username-prefix") {
        Some("-") => String::new(),
        Some(prefix) => prefix.to_owned(),
        None if claim == "email" => String::new(),
        // Two issuers may know different people by the same name.
        None => format!("{url}#"),
    };
    let mut issuer = json!({
        "issuer": {"url": url, "audiences": [client]},
        "claimMappings": {"username": {"claim": claim, "prefix": prefix}},
    });
    if let Some(claim) = flags.text("oidc-groups-claim") {
        let prefix = flags.text("oidc-groups-prefix").unwrap_or("");
        issuer["claimMappings"]["groups"] = json!({"claim": claim, "prefix": prefix});
    }
    if let Some(authority) = file(flags, "oidc-ca-file")? {
        issuer["issuer"]["certificateAuthority"] = String::from_utf8(authority)?.into();
    }
    let required = flags.pairs("oidc-required-claim")?.into_iter();
    let required: Vec<Value> = required.map(|(claim, value)| json!({"claim": claim, "requiredValue": value})).collect();
    issuer["claimValidationRules"] = required.into();
    Ok(Some(issuer))
}

fn token_webhook(flags: &Flags) -> anyhow::Result<Option<TokenWebhook>> {
    let Some(path) = flags.text("authentication-token-webhook-config-file") else { return Ok(None) };
    Ok(Some(TokenWebhook {
        peer: peer(Path::new(path)).map_err(|why| anyhow!(why))?,
        version: flags.text("authentication-token-webhook-version").unwrap_or(FIRST_VERSION).to_owned(),
        kept_for: flags.duration("authentication-token-webhook-cache-ttl")?.unwrap_or(Duration::from_secs(120)),
    }))
}

fn modes(flags: &Flags) -> anyhow::Result<Vec<AuthorizationMode>> {
    if flags.is_given("authorization-config") {
        if MODES.iter().any(|flag| flags.is_given(flag)) {
            bail!(
                "--authorization-config can not be specified when --authorization-mode or --authorization-webhook-* flags \
                 are defined"
            );
        }
        return Ok(Vec::new());
    }
    let names = flags.list("authorization-mode");
    for (flag, mode) in [("authorization-policy-file", "ABAC"), ("authorization-webhook-config-file", "Webhook")] {
        if flags.text(flag).is_some() && !names.iter().any(|name| name == mode) {
            bail!("cannot specify --{flag} without mode {mode}");
        }
    }
    if names.is_empty() {
        return Ok(vec![AuthorizationMode::AlwaysAllow]);
    }
    if names.iter().enumerate().any(|(at, name)| names[..at].contains(name)) {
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
            let policies = file(flags, "authorization-policy-file")?;
            let policies = policies.context("authorization-mode ABAC's authorization policy file not passed")?;
            AuthorizationMode::Abac(String::from_utf8(policies)?)
        }
        "Webhook" => {
            let path = flags.text("authorization-webhook-config-file");
            let path = path.context("authorization-mode Webhook's authorization config file not passed")?;
            let kept =
                |flag: &str, usual: u64| flags.duration(flag).map(|found| found.unwrap_or(Duration::from_secs(usual)));
            AuthorizationMode::Webhook(AuthorizationWebhook {
                peer: peer(Path::new(path)).map_err(|why| anyhow!(why))?,
                version: flags.text("authorization-webhook-version").unwrap_or(FIRST_VERSION).to_owned(),
                conditions: Vec::new(),
                timeout: Duration::from_secs(30),
                allowed_for: kept("authorization-webhook-cache-authorized-ttl", 300)?,
                refused_for: kept("authorization-webhook-cache-unauthorized-ttl", 30)?,
                is_required: false,
            })
        }
        unknown => bail!("authorization-mode {unknown:?} is not a valid mode"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(arguments: &[&str]) -> anyhow::Result<Config> {
        let mut config = Config::default();
        fill(&Flags::read(FLAGS, arguments.iter().map(|argument| (*argument).to_owned()))?, &mut config)?;
        Ok(config)
    }

    #[test]
    fn flags_of_an_issuer_are_an_entry() {
        let config =
            filled(&["--oidc-issuer-url=https://a", "--oidc-client-id=b", "--oidc-required-claim=c=d"]).unwrap();
        let issuer = &config.jwt_issuers[0];
        assert_eq!(issuer["claimMappings"]["username"], json!({"claim": "sub", "prefix": "https://a#"}));
        assert_eq!(issuer["claimValidationRules"], json!([{"claim": "c", "requiredValue": "d"}]));
        assert_eq!(config.jwt_algorithms, ["RS256"]);
    }

    #[test]
    fn what_does_not_fit_together_is_told_in_stock_words() {
        let cases: [(&[&str], &str); 5] = [
            (
                &["--oidc-client-id=b"],
                "oidc-issuer-url and oidc-client-id must be specified together when any oidc-* flags are set",
            ),
            (&["--authorization-mode=Some"], "authorization-mode \"Some\" is not a valid mode"),
            (&["--authorization-mode=Webhook"], "authorization-mode Webhook's authorization config file not passed"),
            (
                &["--authorization-policy-file=a", "--authorization-mode=RBAC"],
                "cannot specify --authorization-policy-file without mode ABAC",
            ),
            (
                &["--authorization-config=a", "--authorization-mode=RBAC"],
                "--authorization-config can not be specified when --authorization-mode or --authorization-webhook-* flags \
                 are defined",
            ),
        ];
        for (arguments, fault) in cases {
            assert_eq!(filled(arguments).err().unwrap().to_string(), fault);
        }
        assert_eq!(filled(&[]).unwrap().anonymous, Some(false));
    }
}
