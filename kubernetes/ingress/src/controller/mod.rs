//! The part that runs once in a cluster. Nodes compute their routes themselves, so traffic does not depend on it.

mod class;
mod status;
mod workers;

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    convert::Infallible,
    time::Duration,
};

use api_client::{Client, DeleteOptions, Error, EventRecorder, Key, Kind, Patch, Selection};
use api_types::{
    ApiObject as _, BuiltIn, Str, Time,
    core::{ConfigMap, Node, Service},
    networking::{Ingress, IngressClass},
};
use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::{
    objects::{Ingresses, NODE_LABEL, NODE_STATE, RECORD, RECORD_KEY, SERVING, Sources, Watched, is_chosen},
    plan::{self, Plan, Problem},
};

/// The field manager, and the source of events.
const NAME: &str = "rudder-ingress";
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Events expire after an hour, so a warning that still applies is repeated. Certificates expire too.
const WARN_EVERY: Duration = Duration::from_secs(1800);

/// Runs until it is dropped. `client` needs an administrator's permissions. `started` is the start of this server.
pub fn run(client: Client, started: Time) -> BoxFuture<'static, Result<Infallible, Error>> {
    Box::pin(async move {
        let client = client.with_user_agent(NAME);
        class::create(&client, started).await?;
        let mut controller = Controller {
            ingresses: Ingresses::new(&client).await,
            nodes: Watched::new(client.informer()).await,
            events: EventRecorder::new(client.clone(), NAME, ""),
            client,
            active: None,
            workers: None,
            with_status: HashSet::new(),
            warned: HashMap::new(),
        };
        loop {
            let synced = controller.sync().await;
            if let Err(error) = &synced {
                tracing::warn!(%error, "the Ingress controller will try again");
            }
            let wait = if synced.is_ok() { WARN_EVERY } else { RETRY_AFTER };
            let _ = tokio::time::timeout(wait, controller.changed()).await;
            // A burst of changes is handled together.
            sleep(Duration::from_millis(50)).await;
        }
    })
}

/// Removes what the controller has written. A class that another controller has taken over stays.
pub fn remove(client: Client) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let (client, all) = (client.with_user_agent(NAME), Selection::all());
        let classes: Vec<_> = client.api::<IngressClass>().list(&all).await?.into_iter().map(Into::into).collect();
        let has_address = |ingress: &Ingress| !ingress.status.load_balancer.ingress.is_empty();
        let ingresses = client.api().list_matching(&all, has_address).await?.into_iter().map(Into::into).collect();
        for ingress in plan::class::select(ingresses, &classes) {
            status::write(&client, &ingress, &BTreeSet::new()).await?;
        }
        for node in client.api::<Node>().list(&all).await?.iter().filter(|node| node.annotation(NODE_STATE).is_some()) {
            let patch = Patch::Merge(json!({"metadata": {"annotations": {NODE_STATE: null}}}));
            client.api::<Node>().patch("", node.name(), &patch).await?;
        }
        workers::grant(&client, &[]).await?;
        delete::<ConfigMap>(&client, "kube-system", RECORD).await?;
        if classes.iter().any(|class| class.name() == plan::class::NAME && plan::class::is_ours(class)) {
            delete::<IngressClass>(&client, "", plan::class::NAME).await?;
        }
        Ok(())
    })
}

struct Controller {
    client: Client,
    events: EventRecorder,
    ingresses: Ingresses,
    nodes: Watched<Node>,
    /// Present while an Ingress of ours exists.
    active: Option<(Sources, Watched<Service>)>,
    /// The workers that were last granted access.
    workers: Option<Vec<String>>,
    /// The UIDs of the Ingresses that were ours at the last sync, or have left and may still have our addresses.
    with_status: HashSet<Str>,
    warned: HashMap<(Str, Problem), Instant>,
}

impl Controller {
    async fn changed(&mut self) {
        let active = async {
            let Some((sources, services)) = &mut self.active else { return std::future::pending().await };
            tokio::select! {
                () = sources.changed() => {}
                () = services.changed() => {}
            }
        };
        tokio::select! {
            () = self.ingresses.changed() => {}
            () = self.nodes.changed_where(is_chosen) => {}
            () = active => {}
        }
    }

    /// A write that is rejected does not hold up the others. The first error is returned.
    async fn sync(&mut self) -> Result<(), Error> {
        let is_needed = !self.ingresses.ours().is_empty();
        if is_needed && self.active.is_none() {
            self.active = Some(tokio::join!(Sources::new(&self.client, false), Watched::new(self.client.informer())));
        }
        let mut results = vec![class::yield_default(&self.client, &self.ingresses).await, self.grant().await];
        let mut plan = Plan::default();
        if let Some((sources, services)) = &self.active {
            plan = sources.plan(&self.ingresses);
            self.add_problems(&mut plan, services);
            if sources.record().as_ref().and_then(|it| it.data.get_str(RECORD_KEY)).unwrap_or_default() != plan.record {
                let data = json!({"data": {RECORD_KEY: plan.record}});
                results.push(apply::<ConfigMap>(&self.client, "kube-system", RECORD, data).await);
            }
            if self.workers.as_ref().is_some_and(|workers| !workers.is_empty()) {
                results.push(workers::copy_certificates(&self.client, &sources.secrets.cache, &plan).await);
            }
        }
        results.push(self.write_status(&plan).await);
        self.warn(plan.problems);
        results.into_iter().collect::<Result<(), _>>()?;
        if !is_needed {
            self.active = None;
        }
        Ok(())
    }

    async fn grant(&mut self) -> Result<(), Error> {
        let chosen = workers::chosen(&self.nodes.cache);
        if self.workers.as_ref() != Some(&chosen) {
            self.workers = None;
            workers::grant(&self.client, &chosen).await?;
            if self.active.is_none() && !chosen.is_empty() {
                workers::remove_certificates(&self.client).await?;
            }
            self.workers = Some(chosen);
        }
        Ok(())
    }

    /// Adds the problems of Services and nodes.
    fn add_problems(&self, plan: &mut Plan, services: &Watched<Service>) {
        let mut add = |ingresses: &BTreeSet<Key>, reason, message: String| {
            let problem = |key: &Key| Problem { ingress: key.clone(), reason, message: message.clone() };
            plan.problems.extend(ingresses.iter().map(problem));
        };
        for port in plan.ports.values() {
            if let Err(message) = port.find(services.cache.by_key(&port.service).as_deref()) {
                add(&port.ingresses, "InvalidBackend", message);
            }
        }
        let mut nodes = self.nodes.cache.list("");
        nodes.retain(|node| is_chosen(node));
        if nodes.is_empty() {
            add(&plan.served, "NoNodes", format!("no node serves Ingresses: give one the label {NODE_LABEL}"));
        }
        for node in nodes {
            if let Some(cause) = node.annotation(NODE_STATE).filter(|state| *state != SERVING) {
                add(&plan.served, "PortUnavailable", format!("the node {} cannot serve it: {cause}", node.name()));
            }
        }
    }

    async fn write_status(&mut self, plan: &Plan) -> Result<(), Error> {
        let nodes = self.nodes.cache.list("");
        let (addresses, none) = (status::addresses(&nodes), BTreeSet::new());
        let ours = self.ingresses.ours().iter().map(|ingress| ingress.metadata.uid.clone()).collect();
        let before = std::mem::replace(&mut self.with_status, ours);
        let (mut results, mut versions) = (Vec::new(), Vec::new());
        for ingress in self.ingresses.all.cache.list("") {
            let uid = &ingress.metadata.uid;
            let is_ours = self.with_status.contains(uid);
            // An Ingress that has moved to another class loses our addresses, unless its new controller was quicker.
            let has_left = before.contains(uid) && status::names_only(&ingress, &nodes);
            if is_ours || has_left {
                // The plan is older, and may still serve an Ingress that has left.
                let is_served = is_ours && plan.served.contains(&Key::from_object(&*ingress));
                let written = status::write(&self.client, &ingress, if is_served { &addresses } else { &none }).await;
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
            self.ingresses.all.cache.reached(&version).await;
        }
        results.into_iter().collect()
    }

    fn warn(&mut self, problems: Vec<Problem>) {
        let earlier = std::mem::take(&mut self.warned);
        for problem in problems {
            let Some(ingress) = self.ingresses.all.cache.by_key(&problem.ingress) else { continue };
            let key = (ingress.metadata.uid.clone(), problem);
            let recent = earlier.get(&key).copied().filter(|at| at.elapsed() < WARN_EVERY);
            self.warned.entry(key).or_insert_with_key(|(_, problem)| {
                recent.unwrap_or_else(|| {
                    self.events.record(&*ingress, Kind::Warning, problem.reason, problem.message.as_str());
                    Instant::now()
                })
            });
        }
    }
}

/// Creates the object or sets these fields of it.
async fn apply<K: BuiltIn>(client: &Client, namespace: &str, name: &str, mut object: Value) -> Result<(), Error> {
    (object["apiVersion"], object["kind"]) = (K::default().api_version().into(), K::KIND.into());
    object["metadata"] = json!({"name": name});
    let patch = Patch::Apply { object, manager: NAME.into(), force: true };
    client.api::<K>().patch(namespace, name, &patch).await.map(drop)
}

async fn delete<K: BuiltIn>(client: &Client, namespace: &str, name: &str) -> Result<(), Error> {
    match client.api::<K>().delete(namespace, name, &DeleteOptions::default()).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}
