//! The part that runs once in a cluster. Nodes compute their routes themselves, so traffic does not depend on it.

mod acme;
mod class;
mod expiry;
mod gateway;
mod service;
mod status;
mod warnings;
mod workers;

use std::{collections::HashSet, convert::Infallible, sync::Arc, time::Duration};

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
    plan::{self, Plan, Problem, Subject},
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
        let issuer = acme::Issuer::new(&client);
        let mut controller = Controller {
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
            with_status: HashSet::new(),
        };
        loop {
            let synced = controller.sync().await;
            if let Err(error) = &synced {
                tracing::warn!(%error, "the Ingress controller will try again");
            }
            let wait = if synced.is_ok() { WARN_EVERY } else { RETRY_AFTER };
            // No event says that a write would succeed now.
            let _ = tokio::time::timeout(wait, controller.changed()).await;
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
        let ingresses = client.api().list_matching(&all, has_address).await?.into_iter().map(Into::into).collect();
        for ingress in plan::ingress::class::select(ingresses, &classes) {
            status::write(&client, &ingress, &[]).await?;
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
    with_status: HashSet<Str>,
}

impl Controller {
    async fn changed(&mut self) {
        tokio::select! {
            () = self.objects.changed(true) => {}
            () = self.gateways.changed() => {}
            () = self.nodes.changed_where(is_chosen) => {}
            Some(()) = OptionFuture::from(self.sources.as_mut().map(Sources::changed)) => {}
            Some(()) = OptionFuture::from(self.service.as_mut().map(service::Writer::changed)) => {}
        }
    }

    /// A write that is rejected does not hold up the others. The first error is returned.
    async fn sync(&mut self) -> Result<(), Error> {
        let is_needed = self.objects.is_used();
        if is_needed && self.sources.is_none() {
            self.sources = Some(Sources::new(&self.client, self.client.informer(), false).await);
        }
        let mut results = vec![class::yield_default(&self.client, &self.objects.ingresses).await, self.grant().await];
        let plan = match &mut self.sources {
            Some(sources) => sources.plan(&self.objects),
            None => self.objects.gateways.is_settled().then(Plan::default),
        };
        // What is not loaded yet wakes the controller when it is.
        let Some(mut plan) = plan else { return results.into_iter().collect() };
        self.expiry.update(&plan);
        let nodes = self.nodes.cache.list("");
        results.push(self.write_record(&plan).await);
        if let Some(copies) = &self.copies {
            results.push(
                copies.write(&self.client, self.sources.as_ref().map_or_else(Used::default, Sources::used)).await,
            );
        }
        self.issuer.update(&plan, &nodes);
        let gateways = &self.objects.gateways;
        let cluster = gateway::Cluster {
            caches: gateways.caches(),
            objects: &gateways.objects,
            nodes: &nodes,
            published: &plan.published,
        };
        results.push(self.gateways.sync(cluster, std::mem::take(&mut plan.gateway)).await);
        results.push(self.write_status(&plan).await);
        if self.service.is_none() && nodes.iter().any(|node| status::is_serving(node)) {
            self.service = Some(service::Writer::new(&self.client).await);
        }
        if let Some(service) = &mut self.service {
            results.push(service.sync(&self.client, &nodes).await);
        }
        self.add_problems(&mut plan);
        let warning = |it: Problem| Warning { about: reference(&it.subject), reason: it.reason, message: it.message };
        self.warnings.set(plan.problems.into_iter().map(warning).collect());
        results.into_iter().collect::<Result<(), _>>()?;
        if !is_needed {
            self.sources = None;
        }
        Ok(())
    }

    async fn write_record(&self, plan: &Plan) -> Result<(), Error> {
        let Some(record) = self.sources.as_ref().map(Sources::record) else { return Ok(()) };
        let Some(data) = new_record(record.as_deref(), &plan.record, self.has_cloud) else { return Ok(()) };
        apply::<ConfigMap>(&self.client, "kube-system", RECORD, json!({"data": data})).await
    }

    async fn grant(&mut self) -> Result<(), Error> {
        let chosen = workers::chosen(&self.nodes.cache);
        if self.workers.as_ref() != Some(&chosen) {
            (self.workers, self.copies) = (None, None);
            workers::grant(&self.client, &chosen).await?;
            if !chosen.is_empty() {
                self.copies = Some(workers::Copies::new(&self.client, chosen.clone()).await);
            }
            self.workers = Some(chosen);
        }
        Ok(())
    }

    /// Adds the problems of nodes to the Ingresses. A Gateway has them in its status.
    fn add_problems(&self, plan: &mut Plan) {
        let mut add = |reason, message: String| {
            let served = plan.served.iter().filter_map(|key| self.objects.ingresses.all.cache.by_key(key));
            let problem =
                |ingress: Arc<Ingress>| Problem { subject: (&*ingress).into(), reason, message: message.clone() };
            plan.problems.extend(served.map(problem));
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
    }

    async fn write_status(&mut self, plan: &Plan) -> Result<(), Error> {
        let nodes = self.nodes.cache.list("");
        let addresses = status::addresses(&nodes).iter().map(ToString::to_string).collect();
        let addresses = status::or_published(addresses, &plan.published);
        let ours = self.objects.ingresses.ours().iter().map(|ingress| ingress.metadata.uid.clone()).collect();
        let before = std::mem::replace(&mut self.with_status, ours);
        let mut results = Vec::new();
        let mut versions = Vec::new();
        for ingress in self.objects.ingresses.all.cache.list("") {
            let uid = &ingress.metadata.uid;
            let is_ours = self.with_status.contains(uid);
            // An Ingress that has moved to another class loses our addresses, unless its new controller was quicker.
            let has_left = before.contains(uid) && status::names_only(&ingress, &nodes, &plan.published);
            if is_ours || has_left {
                // The plan is older, and may still serve an Ingress that has left.
                let is_served = is_ours && plan.served.contains(&Key::from_object(&*ingress));
                let written = status::write(&self.client, &ingress, if is_served { &addresses } else { &[] }).await;
                if let Ok(Some(version)) = &written {
                    versions.push(version.clone());
                } else {
                    self.with_status.insert(uid.clone());
                }
                results.push(written.map(drop));
            }
        }
        // An Ingress that leaves is forgotten once the cache shows it without addresses, so the cache must show ours.
        for version in versions {
            self.objects.ingresses.all.cache.reached(&version).await;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::fixture::decode;

    #[test]
    fn the_record_names_a_cloud_only_while_the_server_is_set_up_for_one() {
        let data = json!({RECORD_KEY: "", CLOUD_KEY: "true"});
        let stored: Arc<ConfigMap> = decode(&json!({"data": data}));
        assert_eq!([false, true].map(|it| new_record(None, "", it)), [None, Some(data)]);
        assert_eq!([false, true].map(|it| new_record(Some(&*stored), "", it)), [Some(json!({RECORD_KEY: ""})), None]);
    }
}
