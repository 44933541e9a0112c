//! The part that runs once in a cluster. Nodes compute their routes themselves, so traffic does not depend on it.

mod acme;
mod class;
mod expiry;
mod gateway;
mod service;
mod status;
#[cfg(test)]
mod tests;
mod warnings;
mod workers;

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use api_client::{Client, DeleteOptions, Error, Key, Patch, Selection};
use api_types::{
    ApiObject as _, BuiltIn, Str, Time,
    core::{ConfigMap, Node, ObjectReference},
    meta::ObjectMeta,
    networking::{Ingress, IngressClass},
};
use futures::future::{BoxFuture, OptionFuture};
use serde_json::{Value, json};
use tokio::time::sleep;

use self::warnings::{Warning, Warnings};
use crate::{
    objects::{
        CLOUD_KEY, NODE_LABEL, NODE_PORTS, NODE_STATE, Objects, RECORD, RECORD_KEY, SERVING, Sources, Used, Watched,
        is_chosen,
    },
    plan::{
        self, Plan, Problem, Subject,
        parts::{Change, Differences},
    },
};

/// The field manager, and the source of events.
const NAME: &str = "rudder-ingress";
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Events expire after an hour, so a warning that still applies is repeated.
const WARN_EVERY: Duration = Duration::from_secs(1800);

/// Runs until it is dropped. `client` needs an administrator's permissions. `started` is the start of this server.
/// `has_cloud` is whether the cluster is set up for a cloud provider. A Node's provider ID does not tell: any kubelet
/// may set its own.
pub fn run(client: Client, started: Time, has_cloud: bool) -> BoxFuture<'static, Result<Infallible, Error>> {
    Box::pin(async move {
        let client = client.with_user_agent(NAME);
        class::create(&client, started).await?;
        let mut controller = Controller::new(client, has_cloud).await;
        loop {
            let synced = controller.sync().await;
            if let Err(error) = &synced {
                tracing::warn!(%error, "the Ingress controller will try again");
            }
            let wait = if synced.is_ok() { WARN_EVERY } else { RETRY_AFTER };
            // No event says that a write would succeed now.
            let has_waited = tokio::time::timeout(wait, controller.changed()).await.is_err();
            controller.is_all_due |= has_waited || synced.is_err();
            // A burst of changes is handled together, and no event marks its end.
            sleep(Duration::from_millis(50)).await;
        }
    })
}

/// Removes what the controller has written, except the record of owners and a class that another has taken over.
pub fn remove(client: Client) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let client = client.with_user_agent(NAME);
        let all = Selection::all();
        let classes: Vec<_> = client.api::<IngressClass>().list(&all).await?.into_iter().map(Into::into).collect();
        let has_address = |ingress: &Ingress| !ingress.status.load_balancer.ingress.is_empty();
        let ingresses = client.api().list_matching(&all, has_address).await?;
        for ingress in ingresses.iter().filter(|ingress| plan::ingress::class::selects(&classes, ingress)) {
            status::write(&client, ingress, &[]).await?;
        }
        gateway::remove(&client).await?;
        service::remove(&client).await?;
        acme::remove(&client).await?;
        warnings::remove(&client).await?;
        let has_state = |node: &Node| node.annotation(NODE_STATE).or(node.annotation(NODE_PORTS)).is_some();
        for node in client.api().list_matching(&all, has_state).await? {
            let patch = Patch::Merge(json!({"metadata": {"annotations": {NODE_STATE: null, NODE_PORTS: null}}}));
            client.api::<Node>().patch("", node.name(), &patch).await?;
        }
        workers::grant(&client, &[]).await?;
        if classes
            .iter()
            .any(|class| class.name() == plan::ingress::class::NAME && plan::ingress::class::is_ours(class))
        {
            // Without a class and a record, the cluster would count as new and lose its isolation.
            let metadata = ObjectMeta::named("kube-system", RECORD);
            class::ensure(&client, &ConfigMap { metadata, ..ConfigMap::default() }).await?;
            delete::<IngressClass>(&client, "", plan::ingress::class::NAME).await?;
        }
        Ok(())
    })
}

struct Controller {
    client: Client,
    has_cloud: bool,
    warnings: Warnings,
    objects: Objects,
    gateways: gateway::Writer,
    issuer: acme::Issuer,
    expiry: expiry::Metrics,
    nodes: Watched<Node>,
    /// Present while an Ingress or a Gateway of ours exists.
    sources: Option<Sources>,
    /// Present once a node has served ports 80 and 443.
    service: Option<service::Writer>,
    /// Present while workers have access.
    copies: Option<workers::Copies>,
    /// The workers that were last granted access.
    workers: Option<Vec<String>>,
    /// The UIDs of the Ingresses that were ours at the last sync, or have left and may still have our addresses.
    with_status: BTreeMap<Key, Str>,
    /// Without the routes, which are most of a plan and which only nodes need.
    plan: Plan,
    /// [`Plan::record`].
    record: String,
    /// Whether the next sync must do more than follow the change of the plan, as after a change of the nodes.
    is_all_due: bool,
    /// The Ingresses whose status the next sync must check.
    statuses_due: BTreeSet<Key>,
}

impl Controller {
    async fn new(client: Client, has_cloud: bool) -> Self {
        let issuer = acme::Issuer::new(&client);
        Self {
            objects: Objects::new(&client, &client).await,
            gateways: gateway::Writer::new(client.clone()),
            warnings: Warnings::start(client.clone(), issuer.warnings.subscribe()),
            issuer,
            expiry: expiry::Metrics,
            nodes: Watched::new(client.informer()).await,
            client,
            has_cloud,
            sources: None,
            service: None,
            copies: None,
            workers: None,
            with_status: BTreeMap::new(),
            plan: Plan::default(),
            record: String::new(),
            is_all_due: true,
            statuses_due: BTreeSet::new(),
        }
    }

    async fn changed(&mut self) {
        tokio::select! {
            () = self.objects.changed(true) => {}
            () = self.gateways.changed() => {}
            () = self.nodes.changed_where(is_chosen) => self.is_all_due = true,
            Some(()) = OptionFuture::from(self.sources.as_mut().map(Sources::changed)) => {}
            Some(()) = OptionFuture::from(self.service.as_mut().map(service::Writer::changed)) => {}
        }
    }

    /// A write that is rejected does not hold up the others. The first error is returned.
    async fn sync(&mut self) -> Result<(), Error> {
        let changes = self.objects.take_changes();
        self.statuses_due.extend(changes.ingresses.keys().cloned());
        let is_needed = self.objects.is_used();
        if is_needed && self.sources.is_none() {
            self.sources = Some(Sources::new(&self.client, self.client.informer(), false).await);
        }
        let mut results = vec![class::yield_default(&self.client, &self.objects.ingresses).await, self.grant().await];
        let change = match &mut self.sources {
            Some(sources) => sources.plan(&self.objects, changes),
            None => self.objects.gateways.is_settled().then(Change::to_nothing),
        };
        // What is not loaded yet wakes the controller when it is.
        let Some(change) = change else { return results.into_iter().collect() };
        let is_all_due = std::mem::take(&mut self.is_all_due) || change.is_complete;
        let differences = self.follow(change);
        if is_all_due || differences.certificates {
            self.expiry.update(&self.plan);
        }
        let nodes = self.nodes.cache.list("");
        if is_all_due || differences.owners {
            self.record = self.plan.record();
        }
        results.push(self.write_record().await);
        if let Some(copies) = &self.copies
            && (is_all_due || self.sources.as_ref().is_some_and(|sources| sources.has_used_changed))
        {
            results.push(
                copies.write(&self.client, self.sources.as_ref().map_or_else(Used::default, Sources::used)).await,
            );
        }
        if is_all_due || differences.orders {
            self.issuer.update(&self.plan, &nodes);
        }
        let gateways = &self.objects.gateways;
        let cluster = gateway::Cluster {
            caches: gateways.caches(),
            objects: &gateways.objects,
            nodes: &nodes,
            published: &self.plan.published,
        };
        let routes = (!is_all_due).then_some(&differences.routes[..]);
        results.push(self.gateways.sync(cluster, &self.plan.gateway, routes).await);
        self.statuses_due.extend(differences.served.iter().cloned());
        if is_all_due {
            self.statuses_due.extend(self.objects.ingresses.ours.keys().chain(self.with_status.keys()).cloned());
        }
        results.push(self.write_statuses().await);
        if self.service.is_none() && nodes.iter().any(|node| status::is_serving(node)) {
            self.service = Some(service::Writer::new(&self.client).await);
        }
        if let Some(service) = &mut self.service {
            results.push(service.sync(&self.client, &nodes).await);
        }
        if is_all_due || differences.problems || !differences.served.is_empty() {
            let problems = self.plan.problems.iter().cloned().chain(self.problems_of_nodes());
            let warning =
                |it: Problem| Warning { about: reference(&it.subject), reason: it.reason, message: it.message };
            self.warnings.set(problems.map(warning).collect());
        }
        results.into_iter().collect::<Result<(), _>>()?;
        if !is_needed {
            self.sources = None;
        }
        Ok(())
    }

    fn follow(&mut self, mut change: Change) -> Differences {
        change.written.config.sites.values_mut().for_each(|site| site.routes = Vec::new());
        let differences = if change.is_complete { Differences::default() } else { change.differences(&self.plan) };
        self.plan.apply(change);
        differences
    }

    async fn write_record(&self) -> Result<(), Error> {
        let Some(record) = self.sources.as_ref().map(Sources::record) else { return Ok(()) };
        let Some(data) = new_record(record.as_deref(), &self.record, self.has_cloud) else { return Ok(()) };
        apply::<ConfigMap>(&self.client, "kube-system", RECORD, json!({"data": data})).await
    }

    async fn grant(&mut self) -> Result<(), Error> {
        let chosen = workers::chosen(&self.nodes.cache);
        if self.workers.as_ref() != Some(&chosen) {
            (self.workers, self.copies) = (None, None);
            self.is_all_due = true;
            workers::grant(&self.client, &chosen).await?;
            if !chosen.is_empty() {
                self.copies = Some(workers::Copies::new(&self.client, chosen.clone()).await);
            }
            self.workers = Some(chosen);
        }
        Ok(())
    }

    /// The problems of nodes, as those of the Ingresses. A Gateway has them in its status.
    fn problems_of_nodes(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut add = |reason, message: String| {
            let served = self.plan.served.iter().filter_map(|key| self.objects.ingresses.all.by_key(key));
            let problem =
                |ingress: Arc<Ingress>| Problem { subject: (&*ingress).into(), reason, message: message.clone() };
            problems.extend(served.map(problem));
        };
        let mut nodes = self.nodes.cache.list("");
        nodes.retain(|node| is_chosen(node));
        if nodes.is_empty() {
            add("NoNodes", format!("no node serves Ingresses: give one the label {NODE_LABEL}"));
        }
        for node in nodes {
            if let Some(cause) = node.annotation(NODE_STATE).filter(|state| *state != SERVING) {
                add("PortUnavailable", format!("the node {} cannot serve it: {cause}", node.name()));
            }
        }
        problems
    }

    async fn write_statuses(&mut self) -> Result<(), Error> {
        let plan = &self.plan;
        let nodes = self.nodes.cache.list("");
        let addresses = status::addresses(&nodes).iter().map(ToString::to_string).collect();
        let addresses = status::or_published(addresses, &plan.published);
        let mut results = Vec::new();
        let mut versions = Vec::new();
        for key in std::mem::take(&mut self.statuses_due) {
            let before = self.with_status.remove(&key);
            let Some(ingress) = self.objects.ingresses.all.by_key(&key) else { continue };
            let uid = &ingress.metadata.uid;
            let is_ours = self.objects.ingresses.is_ours(&ingress);
            // An Ingress that has moved to another class loses our addresses, unless its new controller was quicker.
            let has_left = before.as_ref() == Some(uid) && status::names_only(&ingress, &nodes, &plan.published);
            if !is_ours && !has_left {
                continue;
            }
            // The plan is older, and may still serve an Ingress that has left.
            let is_served = is_ours && plan.served.contains(&key);
            let written = status::write(&self.client, &ingress, if is_served { &addresses } else { &[] }).await;
            let version = written.as_ref().ok().cloned().flatten();
            if is_ours || version.is_none() {
                self.with_status.insert(key.clone(), uid.clone());
            }
            match version {
                Some(version) => versions.push(version),
                None => _ = self.statuses_due.insert(key),
            }
            results.push(written.map(drop));
        }
        // An Ingress that leaves is forgotten once the cache shows it without addresses, so the cache must show ours.
        for version in versions {
            self.objects.ingresses.all.reached(&version).await;
        }
        results.into_iter().collect()
    }
}

/// Returns the record's data, unless the stored one is right.
fn new_record(stored: Option<&ConfigMap>, owners: &str, has_cloud: bool) -> Option<Value> {
    let recorded = |key| stored.and_then(|record| record.data.get_str(key));
    if recorded(RECORD_KEY).unwrap_or_default() == owners && recorded(CLOUD_KEY).is_some() == has_cloud {
        return None;
    }
    let mut data = json!({RECORD_KEY: owners});
    if has_cloud {
        data[CLOUD_KEY] = "true".into();
    }
    Some(data)
}

fn reference(subject: &Subject) -> ObjectReference {
    ObjectReference {
        api_version: subject.api_version.as_str().into(),
        kind: subject.kind.as_str().into(),
        namespace: subject.key.namespace.as_str().into(),
        name: subject.key.name.as_str().into(),
        uid: subject.uid.as_str().into(),
        ..ObjectReference::default()
    }
}

/// Creates the object or sets these fields of it.
async fn apply<K: BuiltIn>(client: &Client, namespace: &str, name: &str, mut object: Value) -> Result<(), Error> {
    (object["apiVersion"], object["kind"]) = (K::default().api_version().into(), K::KIND.into());
    object["metadata"]["name"] = name.into();
    let patch = Patch::Apply { object, manager: NAME.into(), force: true };
    client.api::<K>().patch(namespace, name, &patch).await.map(drop)
}

async fn delete<K: BuiltIn>(client: &Client, namespace: &str, name: &str) -> Result<(), Error> {
    match client.api::<K>().delete(namespace, name, &DeleteOptions::default()).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}
