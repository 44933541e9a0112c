//! Token Secrets of service accounts that nobody used for a year are disabled, and removed after another one
//! (`serviceaccount/legacy_serviceaccount_token_cleaner.go`).

use std::{collections::HashSet, time::Duration};

use api_client::{
    DeleteOptions, Key, Patch,
    resource::{CONFIG_MAPS, PODS, SECRETS, SERVICE_ACCOUNTS},
};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use time::{OffsetDateTime, macros::format_description};

use crate::{Controller, Plan, Planned, Step, View, Watch, Write};

const EVERY: Duration = Duration::from_secs(24 * 3600);
const UNUSED_DAYS: i64 = 365;
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
/// Where the API server says since when it notes the use of tokens.
const TRACKING: &str = "kube-apiserver-legacy-service-account-token-tracking";

pub struct LegacyTokens;

impl Controller for LegacyTokens {
    fn watches(&self) -> Vec<Watch> {
        [&SECRETS, &SERVICE_ACCOUNTS, &PODS, &CONFIG_MAPS].map(Watch::silent).into()
    }

    fn first(&self) -> Vec<Key> {
        vec![Key::new("", "tokens")]
    }

    fn workers(&self) -> usize {
        1
    }

    fn plan(&self, _key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        plan.again_in(EVERY);
        let limit = day(now - time::Duration::days(UNUSED_DAYS));
        let tracked = view.get(&CONFIG_MAPS, "kube-system", TRACKING);
        let since = tracked.as_ref().map_or("", |tracked| tracked.text("/data/since"));
        if since.is_empty() || since >= limit.as_str() {
            return Ok(plan);
        }
        let mut writes = Vec::new();
        for secret in view.list(&SECRETS, "") {
            let is_old = |label: &str| secret.label(label).is_none_or(|day| day < limit.as_str());
            let created = secret.text("/metadata/creationTimestamp");
            if secret["type"] != "kubernetes.io/service-account-token"
                || secret.is_deleted()
                || created.get(..10).is_none_or(|created| created >= limit.as_str())
                || !is_old(LAST_USED)
                || !is_made_for_account(&secret, view)
                || is_mounted(&secret, view)
            {
                continue;
            }
            if secret.label(INVALID_SINCE).is_none_or(|day| day.len() != 10) {
                let patch = json!({"metadata": {"uid": secret.uid(), "labels": {INVALID_SINCE: day(now)}}});
                writes.push(Write::patch(&SECRETS, &secret, Patch::Merge(patch)));
            } else if is_old(INVALID_SINCE) {
                let version = Some(secret.resource_version().to_owned());
                let options = DeleteOptions { resource_version: version, ..DeleteOptions::default() };
                writes.push(Write::delete_with(&SECRETS, &secret, options));
            }
        }
        plan.steps.push(Step::Together(writes));
        Ok(plan)
    }
}

fn day(time: OffsetDateTime) -> String {
    time.format(format_description!("[year]-[month]-[day]")).unwrap_or_default()
}

/// Only those that the account lists were made by the cluster itself.
fn is_made_for_account(secret: &Object, view: &dyn View) -> bool {
    let name = secret.annotation("kubernetes.io/service-account.name").unwrap_or_default();
    let uid = secret.annotation("kubernetes.io/service-account.uid").unwrap_or_default();
    view.get(&SERVICE_ACCOUNTS, secret.namespace(), name).is_some_and(|account| {
        (uid.is_empty() || account.uid() == uid)
            && account.items("/secrets").iter().any(|own| own["name"] == secret.name())
    })
}

fn is_mounted(secret: &Object, view: &dyn View) -> bool {
    view.list(&PODS, secret.namespace()).iter().any(|pod| {
        let mut names = HashSet::new();
        secret_names(&pod["spec"], &mut names);
        names.contains(secret.name())
    })
}

/// All names in places that name a Secret.
fn secret_names<'a>(value: &'a Value, names: &mut HashSet<&'a str>) {
    match value {
        Value::Object(fields) => {
            for (field, value) in fields {
                match field.as_str() {
                    "secretName" => names.extend(value.as_str()),
                    "secretRef" | "secretKeyRef" | "secret" | "imagePullSecrets" => {
                        names.extend(value["name"].as_str());
                        names.extend(value.items("").iter().filter_map(|one| one["name"].as_str()));
                    }
                    _ => {}
                }
                secret_names(value, names);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| secret_names(item, names)),
        _ => {}
    }
}
