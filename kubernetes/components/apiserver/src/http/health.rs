//! `/healthz`, `/livez` and `/readyz`. Only the requested checks run: `/livez?exclude=etcd` responds immediately while
//! the store is unavailable.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{FutureExt as _, future::join_all};
use http::Response;

use super::{
    RequestContext,
    body::{self, Body},
    readiness_stream,
    root::page_not_found,
};
use crate::http::state::Server;

/// The names of upstream's post-start hooks. Here they all pass once startup is complete.
const POST_START_HOOKS: [&str; 27] = [
    "poststarthook/start-apiserver-admission-initializer",
    "poststarthook/generic-apiserver-start-informers",
    "poststarthook/priority-and-fairness-config-consumer",
    "poststarthook/priority-and-fairness-filter",
    "poststarthook/start-apiextensions-informers",
    "poststarthook/start-apiextensions-controllers",
    "poststarthook/crd-informer-synced",
    "poststarthook/start-system-namespaces-controller",
    "poststarthook/start-cluster-authentication-info-controller",
    "poststarthook/start-kube-apiserver-identity-lease-controller",
    "poststarthook/start-legacy-token-tracking-controller",
    "poststarthook/storage-readiness",
    "poststarthook/start-service-ip-repair-controllers",
    "poststarthook/rbac/bootstrap-roles",
    "poststarthook/scheduling/bootstrap-system-priority-classes",
    "poststarthook/priority-and-fairness-config-producer",
    "poststarthook/bootstrap-controller",
    "poststarthook/start-kubernetes-service-cidr-controller",
    "poststarthook/start-kube-aggregator-informers",
    "poststarthook/apiservice-status-local-available-controller",
    "poststarthook/apiservice-status-remote-available-controller",
    "poststarthook/apiservice-registration-controller",
    "poststarthook/apiservice-discovery-controller",
    "poststarthook/kube-apiserver-autoregistration",
    "autoregister-completion",
    "poststarthook/apiservice-openapi-controller",
    "poststarthook/apiservice-openapiv3-controller",
];

#[derive(Clone, Copy)]
enum Check {
    Fixed(bool),
    /// Passes if the store responds within this timeout.
    Store(Duration),
    /// Passes if the last probes of all KMS plugins have succeeded.
    Kms,
}

impl Check {
    /// The error says why the check has failed. Only the check's own path shows it, because that path is not public.
    async fn run(self, server: &Server, name: &str, path: &str) -> Result<(), String> {
        let storage = &server.registry.storage;
        let result = match self {
            Check::Fixed(true) => Ok(()),
            Check::Fixed(false) => Err("not ready".to_owned()),
            Check::Store(_) if server.registry.presence.is_cut_off() => Err("cut off from the store".to_owned()),
            Check::Store(time) => match tokio::time::timeout(time, storage.revision()).await {
                Ok(revision) => revision.map(drop).map_err(|status| status.to_string()),
                Err(_) => Err(format!("the store did not respond within {time:?}")),
            },
            Check::Kms => storage.encryption().health().map_err(|error| error.to_string()),
        };
        server.metrics.health.checked(name, path, result.is_ok());
        result
    }
}

fn checks(server: &Server, path: &str) -> Vec<(&'static str, Check)> {
    let registry = &server.registry;
    let started = Check::Fixed(server.is_bootstrapped());
    let limits = &registry.config.limits;
    let mut checks =
        vec![("ping", Check::Fixed(true)), ("log", Check::Fixed(true)), ("etcd", Check::Store(limits.health_check))];
    if path == "readyz" {
        let has_synced = server.guard.admission.has_synced() && server.guard.authorizer.has_synced();
        checks.push(("etcd-readiness", Check::Store(limits.ready_check)));
        checks.push(("informer-sync", Check::Fixed(server.is_bootstrapped() && has_synced)));
    }
    // KMS is not a liveness check: restarting the server does not repair a KMS plugin.
    if registry.config.encryption.is_some() && path != "livez" {
        checks.push(("kms-providers", Check::Kms));
    }
    checks.extend(POST_START_HOOKS.map(|name| (name, started)));
    if matches!(registry.config.encryption, Some((_, true))) {
        checks.push(("poststarthook/start-encryption-provider-config-automatic-reload", started));
    }
    if path == "readyz" {
        checks.push(("shutdown", Check::Fixed(!registry.shutting_down.is_cancelled())));
    }
    checks
}

/// The check `etcd` is left out, because `etcd-readiness` makes the same request to the store.
async fn is_ready(server: Arc<Server>) -> bool {
    for (name, check) in checks(&server, "readyz") {
        if name != "etcd" && check.run(&server, name, "readyz").await.is_err() {
            return false;
        }
    }
    true
}

async fn follow(server: Arc<Server>) -> Response<Body> {
    // Like a watch, the response has a time limit, so that the node authenticates again and an old connection closes.
    let limit = tokio::time::sleep(server.registry.config.limits.watch.mul_f64(rand::random_range(1.0..2.0)));
    let end = server.registry.shutting_down.child_token().run_until_cancelled_owned(limit).map(drop);
    let check = move || server.readiness.get(|| is_ready(server.clone()));
    if check().await {
        readiness_stream::response(check, end)
    } else {
        body::response(500, "text/plain; charset=utf-8", "readyz check failed\n")
    }
}

/// A line that names the excluded checks that do not exist, or nothing.
fn unknown_exclusions(context: &RequestContext, checks: &[(&str, Check)]) -> String {
    let unknown = context.query.all("exclude").filter(|excluded| checks.iter().all(|(name, _)| name != excluded));
    let unknown: BTreeSet<String> = unknown.map(|name| format!("{name:?}")).collect();
    if unknown.is_empty() {
        return String::new();
    }
    format!("warn: some health checks cannot be excluded: no matches for {}\n", Vec::from_iter(unknown).join(","))
}

pub async fn serve(server: &Arc<Server>, context: &RequestContext, parts: &[&str]) -> Response<Body> {
    if readiness_stream::is_requested(&context.target, &context.query, &context.user) {
        return follow(server.clone()).await;
    }
    let path = parts[0];
    let text = "text/plain; charset=utf-8";
    let checks = checks(server, path);
    if parts.len() > 1 {
        let wanted = parts[1..].join("/");
        let Some((_, check)) = checks.iter().find(|(name, _)| *name == wanted) else { return page_not_found() };
        return match check.run(server, &wanted, path).await {
            Ok(()) => body::response(200, text, "ok"),
            Err(why) => body::response(500, text, format!("internal server error: {why}\n")),
        };
    }
    let warning = unknown_exclusions(context, &checks);
    let mut lines = Vec::new();
    for (name, check) in checks {
        let is_excluded = context.query.all("exclude").any(|excluded| excluded == name);
        lines.push(async move {
            if is_excluded {
                format!("[+]{name} excluded: ok\n")
            } else if check.run(server, name, path).await.is_ok() {
                format!("[+]{name} ok\n")
            } else {
                format!("[-]{name} failed: reason withheld\n")
            }
        });
    }
    let lines = join_all(lines).await.concat();
    if lines.contains("[-]") {
        return body::response(500, text, format!("{lines}{warning}{path} check failed\n"));
    }
    match context.query.find("verbose") {
        Some(_) => body::response(200, text, format!("{lines}{warning}{path} check passed\n")),
        None => body::response(200, text, "ok"),
    }
}
