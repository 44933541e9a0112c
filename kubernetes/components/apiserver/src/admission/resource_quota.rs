//! The ResourceQuota plugin. Usage is charged before the object is stored, so concurrent requests cannot exceed quota.
//!
//! Concurrent requests in a namespace are batched: one request charges for all, with one status update for each quota.
//! If a charged object is then not stored, the quota controller corrects the usage.

mod devices;
mod limited;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use parking_lot::Mutex;
use schema::{
    Object, ObjectExt, Quantity,
    quota::{Amounts, Kind, Usage, amounts, changes_claim, is_terminating},
    time,
};
use tokio::sync::oneshot::{self, error::TryRecvError};

pub use self::limited::Limited;
use super::cluster::Cluster;
use crate::{
    api::{Attributes, Status},
    budget,
    storage::Fence,
};

/// The quota usage of a request.
#[derive(Debug, Clone)]
struct Charge {
    kind: Kind,
    new: Usage,
    /// The object's usage before an update.
    old: Option<Usage>,
    /// A status update reports what has already happened, so it is charged even if it exceeds the quota.
    is_status_update: bool,
    dry_run: bool,
}

#[derive(Debug, Clone)]
enum Rejection {
    Forbidden(String),
    Failed(Status),
}

type ChargeResult = Result<(), Rejection>;

/// The pending requests of one namespace.
#[derive(Default)]
struct Queue {
    waiting: Mutex<Vec<(Charge, oneshot::Sender<ChargeResult>)>>,
    /// The quotas last written, until the informer cache catches up. The holder of this lock charges for all requests.
    written: tokio::sync::Mutex<HashMap<String, Arc<Object>>>,
}

#[derive(Default)]
pub struct Quotas {
    queues: Mutex<HashMap<String, Arc<Queue>>>,
}

fn is_ignored(attributes: &Attributes) -> bool {
    let group = attributes.group.as_str();
    let resource = attributes.resource.as_str();
    resource == "events" && ["", "events.k8s.io"].contains(&group)
        || group.is_empty() && ["bindings", "namespaces"].contains(&resource)
        || attributes.is("authorization.k8s.io", "localsubjectaccessreviews")
}

/// `None` if the request does not affect quota usage.
fn charge(attributes: &Attributes) -> Option<Charge> {
    let kind = Kind::of(&attributes.group, &attributes.resource);
    let object = &attributes.object;
    let old = attributes.old();
    let is_create = attributes.is_create();
    let is_update = attributes.is_update();
    let is_charged = match (&kind, attributes.subresource.as_str()) {
        (Kind::Pods, "") => is_create || is_update && is_terminating(object) != is_terminating(old),
        (Kind::Pods, "resize") => is_update,
        (Kind::Services | Kind::Claims | Kind::ResourceClaims, "") => is_create || is_update,
        (Kind::Claims, "status") => is_update && changes_claim(object, old),
        (Kind::Others { .. }, "") => is_create,
        _ => false,
    };
    let now = time::now();
    is_charged.then(|| Charge {
        new: kind.usage(object, now),
        old: (is_update && !old.is_null()).then(|| kind.usage(old, now)),
        is_status_update: attributes.subresource == "status",
        dry_run: attributes.dry_run,
        kind,
    })
}

impl Quotas {
    pub async fn charge(&self, cluster: &Arc<Cluster>, attributes: &Attributes) -> Result<(), Status> {
        let namespace = &attributes.namespace;
        if namespace.is_empty() || is_ignored(attributes) {
            return Ok(());
        }
        if let Err(status) = cluster.quotas.check_readable(namespace).await
            && charge(attributes).is_some()
        {
            return Err(status);
        }
        if !cluster.settings.limited.is_empty()
            && let Some(charge) = charge(attributes)
        {
            cluster.settings.limited.check(attributes, &charge, &cluster.decoded_quotas(namespace).await)?;
        }
        if cluster.quotas.read().list(namespace).next().is_none() {
            self.queues.lock().remove(namespace);
            return Ok(());
        }
        let Some(mut charge) = charge(attributes) else { return Ok(()) };
        if charge.kind == Kind::ResourceClaims && attributes.is_create() {
            Box::pin(devices::add_extended_resources(cluster, &attributes.object, &mut charge.new.amounts)).await?;
        }
        let queue = self.queues.lock().entry(namespace.clone()).or_default().clone();
        // All flows that write to the namespace share the queue's lock.
        let cluster = cluster.clone();
        let namespace = namespace.clone();
        let charging = Fence::inherited(async move { queue.charge(&cluster, &namespace, charge).await });
        let result = budget::in_own_task(charging).await;
        result.map_err(|rejection| match rejection {
            Rejection::Forbidden(why) => attributes.forbidden(&why),
            Rejection::Failed(status) => status,
        })
    }
}

impl Queue {
    /// Charges this request and all that wait, unless an earlier request has done so.
    async fn charge(&self, cluster: &Cluster, namespace: &str, charge: Charge) -> ChargeResult {
        let enqueue = || {
            let (sender, result) = oneshot::channel();
            self.waiting.lock().push((charge.clone(), sender));
            result
        };
        let mut result = enqueue();
        let mut written = self.written.lock().await;
        loop {
            match result.try_recv() {
                Ok(result) => break result,
                Err(TryRecvError::Empty) => {}
                // The request that was charging for this one was cancelled.
                Err(TryRecvError::Closed) => result = enqueue(),
            }
            let (charges, senders): (Vec<Charge>, Vec<oneshot::Sender<ChargeResult>>) =
                std::mem::take(&mut *self.waiting.lock()).into_iter().unzip();
            let results = charge_all(cluster, namespace, &mut written, &charges).await;
            for (sender, result) in senders.into_iter().zip(results) {
                // The request may have been cancelled: ignore a closed channel.
                let _ = sender.send(result);
            }
        }
    }
}

/// Charges a batch of requests to the namespace's quotas, and returns one result for each request.
async fn charge_all(
    cluster: &Cluster,
    namespace: &str,
    written: &mut HashMap<String, Arc<Object>>,
    charges: &[Charge],
) -> Vec<ChargeResult> {
    let mut results: Vec<ChargeResult> = vec![Ok(()); charges.len()];
    let version = |quota: &Object| quota.resource_version().parse::<u64>().unwrap_or(0);
    let mut quotas: Vec<Arc<Object>> = cluster.decoded_quotas(namespace).await;
    written.retain(|name, newer| {
        let known = quotas.iter_mut().find(|quota| quota.name() == name && quota.uid() == newer.uid());
        known.is_some_and(|known| {
            let is_newer = version(newer) > version(known);
            if is_newer {
                *known = newer.clone();
            }
            is_newer
        })
    });
    // Each conflict means that another server has charged the quota. The request timeout bounds the retries.
    loop {
        let mut usages: Vec<QuotaUsage> = quotas.iter().map(|quota| QuotaUsage::new(quota)).collect();
        for (charge, result) in charges.iter().zip(&mut results) {
            if result.is_ok()
                && let Err(why) = apply_charge(&mut usages, charge)
            {
                *result = Err(Rejection::Forbidden(why.to_string()));
            }
        }
        let mut failed: Vec<(String, Status)> = Vec::new();
        for usage in usages.iter().filter(|usage| usage.is_changed) {
            let name = usage.quota.name().to_owned();
            match cluster.view.update("", "resourcequotas", "status", usage.charged()).await {
                Ok(quota) => drop(written.insert(name, quota)),
                Err(status) => failed.push((name, status)),
            }
        }
        let Some((_, status)) = failed.first() else { break };
        let mut status = status.clone();
        if failed.iter().all(|(_, status)| status.is_conflict() || status.is_not_found()) {
            let reads = failed.iter().map(|(name, _)| cluster.get("", "resourcequotas", namespace, name));
            match futures::future::try_join_all(reads).await {
                Ok(newer) => {
                    quotas = newer.into_iter().flatten().collect();
                    continue;
                }
                // A quota that cannot be read cannot be charged, so the requests must fail.
                Err(unread) => status = unread,
            }
        }
        for result in results.iter_mut().filter(|result| result.is_ok()) {
            *result = Err(Rejection::Failed(status.clone()));
        }
        break;
    }
    results
}

/// Why a quota rejects a request.
#[derive(Debug, thiserror::Error)]
enum ChargeError {
    #[error("failed quota: {quota}: must specify {}", missing.join("; "))]
    Unspecified { quota: String, missing: Vec<String> },
    #[error("status unknown for quota: {quota}, resources: {}", resources.join(","))]
    StatusUnknown { quota: String, resources: Vec<String> },
    #[error("exceeded quota: {quota}, requested: {requested}, used: {used}, limited: {hard}")]
    Exceeded { quota: String, requested: String, used: String, hard: String },
}

/// A quota while it is being charged.
struct QuotaUsage<'a> {
    quota: &'a Object,
    hard: Amounts,
    used: Amounts,
    is_changed: bool,
}

impl<'a> QuotaUsage<'a> {
    fn new(quota: &'a Object) -> Self {
        let amounts = |field: &str| amounts::parse(quota["status"][field].as_object());
        Self { quota, hard: amounts("hard"), used: amounts("used"), is_changed: false }
    }

    /// The quota with its updated `status.used`.
    fn charged(&self) -> Object {
        let mut quota = self.quota.clone();
        let before = amounts::parse(quota["status"]["used"].as_object());
        for (name, amount) in &self.used {
            if before.get(name) != Some(amount) {
                quota["status"]["used"][name] = amount.to_string().into();
            }
        }
        quota
    }

    /// The usage after the charge. `None` if the quota does not apply, an error if it is exceeded.
    fn used_after(&self, charge: &Charge) -> Result<Option<Amounts>, ChargeError> {
        let name = self.quota.name();
        let is_charged = |name: &&String| charge.kind.has(name) || charge.new.amounts.contains_key(*name);
        let limited: Vec<&String> = self.hard.keys().filter(is_charged).collect();
        if limited.is_empty() || !charge.new.is_of(self.quota) {
            return Ok(None);
        }
        let missing = charge.new.missing.iter().filter(|(resource, _)| limited.iter().any(|name| name == *resource));
        let missing: Vec<String> = missing
            .map(|(resource, containers)| {
                let containers: Vec<&str> = containers.iter().map(String::as_str).collect();
                format!("{resource} for: {}", containers.join(","))
            })
            .collect();
        if !missing.is_empty() {
            return Err(ChargeError::Unspecified { quota: name.to_owned(), missing });
        }
        if limited.iter().any(|name| !self.used.contains_key(*name)) {
            let resources = limited.into_iter().cloned().collect();
            return Err(ChargeError::StatusUnknown { quota: name.to_owned(), resources });
        }
        let mut requested = charge.new.amounts.clone();
        if let Some(old) = charge.old.as_ref().filter(|old| old.is_of(self.quota)) {
            for (name, amount) in &mut requested {
                *amount -= old.amounts.get(name).copied().unwrap_or_default();
            }
        }
        requested.retain(|name, amount| *amount > Quantity::ZERO && self.hard.contains_key(name));
        if requested.is_empty() {
            return Ok(None);
        }
        let mut used = self.used.clone();
        amounts::add(&mut used, &requested);
        let exceeded = |name: &String| requested.contains_key(name) && used.get(name) > self.hard.get(name);
        let exceeded: Vec<&String> = self.hard.keys().filter(|name| exceeded(name)).collect();
        if exceeded.is_empty() || charge.is_status_update {
            return Ok(Some(used));
        }
        let only = |amounts: &Amounts| {
            let only = amounts.iter().filter(|(name, _)| exceeded.contains(name));
            amounts::print(&only.map(|(name, amount)| (name.clone(), *amount)).collect::<BTreeMap<_, _>>())
        };
        let requested = only(&requested);
        let used = only(&self.used);
        let hard = only(&self.hard);
        Err(ChargeError::Exceeded { quota: name.to_owned(), requested, used, hard })
    }
}

/// Charges either all quotas or none.
fn apply_charge(usages: &mut [QuotaUsage<'_>], charge: &Charge) -> Result<(), ChargeError> {
    let after: Vec<Option<Amounts>> = usages.iter().map(|usage| usage.used_after(charge)).collect::<Result<_, _>>()?;
    if charge.dry_run {
        return Ok(());
    }
    for (usage, used) in usages.iter_mut().zip(after) {
        if let Some(used) = used {
            usage.used = used;
            usage.is_changed = true;
        }
    }
    Ok(())
}
