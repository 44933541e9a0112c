//! `--apiserver-arg`.

use std::{fs, sync::Arc};

use anyhow::{Context as _, ensure};
use apiserver::{Admission, Authenticator, AuthorizationMode, Authorizer, Change, Config, Status, View};
use flags::Flags;
use futures::{future::BoxFuture, stream::BoxStream};
use schema::Object;
use serde_json::json;
use standalone::api_server;

use super::{
    arguments::{self, Part},
    audit_policy, feature_gates,
};
use crate::options::ClusterOptions;

const API_SERVER: Part = Part {
    key: "apiserver-arg",
    owned: &[
        "bind-address",
        "cert-dir",
        "client-ca-file",
        "enable-bootstrap-token-auth",
        "etcd-cafile",
        "etcd-certfile",
        "etcd-keyfile",
        "etcd-prefix",
        "etcd-servers",
        "kubelet-certificate-authority",
        "kubelet-client-*",
        "permit-port-sharing",
        "proxy-client-*",
        "requestheader-*",
        "secure-port",
        "service-account-key-file",
        "service-account-signing-*",
        "service-cluster-ip-range",
        "tls-cert-file",
        "tls-private-key-file",
    ],
};

/// The API server's settings, without its store, listener, certificates and keys. `service_accounts` has the
/// issuers and audiences that were given.
pub fn api_server_config(options: &ClusterOptions) -> anyhow::Result<Config> {
    read(options, |_, _| Ok(()))
}

/// Also loads the authentication, authorization and admission settings, as the server does at its start.
pub(super) fn check(options: &ClusterOptions) -> anyhow::Result<()> {
    // The messages include their causes, which anyhow would repeat if it kept the errors' sources.
    let load = |config: &Config| {
        let view: Arc<dyn View> = Arc::new(NoCluster);
        let authorizer = Authorizer::new(view.clone());
        let authorizer = match &config.authorization_file {
            Some(path) => authorizer.with_file(path),
            None => authorizer.with(&config.authorization),
        };
        let authorizer = authorizer.map_err(anyhow::Error::msg)?;
        Admission::new(config, view.clone(), Arc::new(authorizer)).map_err(anyhow::Error::msg)?;
        Authenticator::new(&Config { service_accounts: None, ..config.clone() }, view)
            .map(drop)
            .map_err(anyhow::Error::msg)
    };
    if options.parts.apiserver_arg.is_empty() {
        return Ok(());
    }
    let check = |flags: &Flags, config: &Config| {
        flags.text("audit-policy-file").map(|path| audit_policy::check(path.as_ref())).transpose()?;
        if let Some((path, _)) = &config.encryption {
            fs::File::open(path).with_context(|| path.display().to_string())?;
        }
        // The server skips a misspelt cipher suite. The kubelet has Go's list of them, and the same TLS library.
        let tls = json!({"tlsCipherSuites": config.cipher_suites, "tlsCurvePreferences": config.curves});
        kubelet::Options::from_config(&tls, &Flags::read(&kubelet::FLAGS, Vec::new())?)?;
        feature_gates::check_names(config.features.iter().map(|(name, _)| name.as_str()))?;
        let is_secure = flags.text("oidc-issuer-url").is_none_or(|url| url.starts_with("https://"));
        ensure!(is_secure, "oidc-issuer-url must start with https://");
        load(config)
    };
    read(options, check).map(drop)
}

fn read(options: &ClusterOptions, check: impl Fn(&Flags, &Config) -> anyhow::Result<()>) -> anyhow::Result<Config> {
    let given = &options.parts.apiserver_arg;
    let mut defaults = vec!["--allow-privileged".to_owned(), "--enable-bootstrap-token-auth".to_owned()];
    if given.iter().all(|item| arguments::name(item) != "authorization-config") {
        defaults.push("--authorization-mode=Node,RBAC".to_owned());
    }
    let gates = feature_gates::read(&options.node.parts.feature_gates)?;
    let gates = gates.iter().filter_map(|gate| gate.split_once('=')).map(|(name, on)| (name.to_owned(), on == "true"));
    let gates: Vec<(String, bool)> = gates.collect();
    API_SERVER.read(&api_server::declarations(), &defaults, given, |flags| {
        let mut config = api_server::tunable(flags, options.port)?;
        config.features.splice(..0, gates.clone());
        // It comes first, so that `disable-admission-plugins` overrides it.
        config.plugins.insert(0, ("PodSecurityByAuthor".to_owned(), true));
        if feature_gates::has_pod_groups(&options.node.parts.feature_gates) {
            let versions = ["v1alpha2", "v1alpha3", "v1beta1"].map(|name| (format!("scheduling.k8s.io/{name}"), true));
            config.versions.splice(..0, versions);
        }
        keeps_rudder_working(flags, &config)?;
        check_store_overrides(options, &config)?;
        check(flags, &config)?;
        Ok(config)
    })
}

/// Key rotation, leader election and `rudder history` read the main store directly, so only Events may leave it.
fn check_store_overrides(options: &ClusterOptions, config: &Config) -> anyhow::Result<()> {
    for (resource, _) in &config.store_overrides {
        ensure!(!options.store.is_embedded(), "it needs an external store: set etcd-servers");
        let is_events = ["/events", "events.k8s.io/events"].contains(&resource.as_str());
        ensure!(is_events, "only /events can have a store of its own, not {resource}");
    }
    Ok(())
}

/// Refuses settings that lock Rudder's own parts out, or that would silently have no effect.
fn keeps_rudder_working(flags: &Flags, config: &Config) -> anyhow::Result<()> {
    let has = |wanted: fn(&AuthorizationMode) -> bool| config.authorization.iter().any(wanted);
    let has_both =
        has(|mode| matches!(mode, AuthorizationMode::Node)) && has(|mode| matches!(mode, AuthorizationMode::Rbac));
    ensure!(has_both || config.authorization_file.is_some(), "Rudder's own parts need the modes Node and RBAC");
    ensure!(!config.plugins.contains(&("NodeRestriction".to_owned(), false)), "Rudder always runs NodeRestriction");
    let is_loopback = config.advertise.is_some_and(|address| address.is_loopback());
    ensure!(!is_loopback, "pods and other machines cannot reach a loopback address");
    for backend in ["audit-log-path", "audit-webhook-config-file"] {
        ensure!(
            !flags.is_given(backend) || config.audit.is_some(),
            "{backend} records nothing without audit-policy-file"
        );
    }
    let has_backend = config.audit.as_ref().is_none_or(|audit| audit.log.is_some() || audit.webhook.is_some());
    ensure!(has_backend, "audit-policy-file needs audit-log-path or audit-webhook-config-file");
    Ok(())
}

/// A cluster that never answers, for loading settings without a store.
struct NoCluster;

type Answer<'a, T = Arc<Object>> = BoxFuture<'a, Result<T, Status>>;

impl View for NoCluster {
    fn get<'a>(&'a self, _: &'a str, _: &'a str, _: &'a str, _: &'a str) -> Answer<'a> {
        Box::pin(std::future::pending())
    }

    fn list<'a>(&'a self, _: &'a str, _: &'a str, _: &'a str) -> Answer<'a, Vec<Arc<Object>>> {
        Box::pin(std::future::pending())
    }

    fn watch(&self, _: &str, _: &str) -> BoxStream<'static, Change> {
        Box::pin(futures::stream::pending())
    }

    fn create<'a>(&'a self, _: &'a str, _: &'a str, _: Object) -> Answer<'a> {
        Box::pin(std::future::pending())
    }

    fn update<'a>(&'a self, _: &'a str, _: &'a str, _: &'a str, _: Object) -> Answer<'a> {
        Box::pin(std::future::pending())
    }
}
