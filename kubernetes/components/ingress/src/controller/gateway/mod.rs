//! What the controller writes for Gateway API: the built-in class, each Gateway's Service and EndpointSlices, and all
//! statuses.

mod class;
mod queue;
mod service;
mod status;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, sync::Arc};

use api_client::{Client, DeleteOptions, Error, Key, Patch, Selection, resource::CUSTOM_RESOURCE_DEFINITIONS};
use api_types::{
    ApiObject as _, BuiltIn, Str,
    core::{Node, Service},
    discovery::EndpointSlice,
};
use serde_json::Value;
use tokio::sync::mpsc;

use self::{
    queue::{Caches, Statuses},
    status::Desired,
};
use crate::{
    controller::service::SLICE_MANAGER,
    objects::Watched,
    plan::gateway::{
        CONTROLLER, GROUP, GatewayOutcome, Id, Kind, MANAGER, Objects, Outcome, SERVICE_MANAGER, owns, service_key,
    },
};

pub struct Cluster<'a> {
    /// One for each kind that is loaded.
    pub caches: Caches,
    pub objects: &'a Objects,
    pub nodes: &'a [Arc<Node>],
    /// The setting `published-addresses`.
    pub published: &'a [String],
}

/// What was applied to each Service and slice, and the resource version that it gave.
type Applied = HashMap<(&'static str, Key), (Value, Str)>;

pub struct Writer {
    client: Client,
    /// The caches that the task of [`queue::run`] reads.
    queue: Option<(Caches, mpsc::UnboundedSender<Vec<Id>>)>,
    statuses: Statuses,
    /// The objects in `statuses` that are not routes. Each sync makes their statuses again.
    others: Vec<Id>,
    /// Present from the first Gateway on.
    own: Option<(Watched<Service>, Watched<EndpointSlice>)>,
    applied: Applied,
}

impl Writer {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            queue: None,
            statuses: Statuses::default(),
            others: Vec::new(),
            own: None,
            applied: HashMap::new(),
        }
    }

    /// Waits for a change of a Gateway's Service or EndpointSlice.
    pub async fn changed(&mut self) {
        let Some((services, slices)) = &mut self.own else { return std::future::pending().await };
        tokio::select! {
            () = services.changed() => {}
            () = slices.changed() => {}
        }
    }

    /// A write that is rejected does not hold up the others. The first error is returned. Statuses follow later.
    /// `routes` are those whose outcome may have changed since the last call, and `None` stands for all.
    pub async fn sync(&mut self, cluster: Cluster<'_>, outcome: &Outcome, routes: Option<&[Id]>) -> Result<(), Error> {
        let objects = cluster.objects;
        let mut results = Vec::new();
        // Without these, the Services would lose ports and the statuses their entries.
        if objects.unloaded.iter().any(|kind| *kind <= Kind::ListenerSet) {
            return Ok(());
        }
        if let Some((_, resource, cache)) = cluster.caches.iter().find(|(kind, ..)| *kind == Kind::GatewayClass)
            && cache.get("", class::NAME).is_none()
        {
            results.push(class::create(&self.client, resource).await);
        }
        if self.own.is_none() && !outcome.gateways.is_empty() {
            let slices = Selection::all().labels(format!("{SLICE_MANAGER}={MANAGER}"));
            self.own =
                Some(tokio::join!(Watched::new(self.client.informer()), Watched::selected(&self.client, slices)));
        }
        let classes = objects.classes.values().filter(|class| class.spec.controller_name == CONTROLLER);
        let mut statuses = Vec::from_iter(classes.map(|class| status::class(class, &objects.releases)));
        let mut earlier = std::mem::take(&mut self.applied);
        for gateway in &outcome.gateways {
            let written = self.write_service(gateway, cluster.nodes, &mut earlier).await;
            let service = written.as_ref().map(Option::as_deref).map_err(Error::to_string);
            let mut address = service::address(gateway, service, cluster.nodes);
            if gateway.uses_shared_ports {
                address.addresses = super::status::or_published(address.addresses, cluster.published);
            }
            statuses.extend(status::gateway(gateway, &address));
            results.push(written.map(drop));
        }
        // A Gateway whose class is only missing keeps its address. That of a deleted one is garbage-collected.
        for gateway in objects.gateways.values().filter(|gateway| objects.class_of(gateway).is_none()) {
            let service = self.own.as_ref().and_then(|(services, _)| services.cache.by_key(&service_key(&gateway.key)));
            if let Some(service) = service.filter(|it| owns(gateway, it) && it.label(SERVICE_MANAGER) == Some(MANAGER))
                && objects.classes.contains_key(&Key::new("", &gateway.spec.gateway_class_name))
            {
                results.push(delete(&self.client, &service).await);
            }
        }
        if !cluster.caches.iter().any(|(kind, ..)| *kind == Kind::Gateway) {
            results.push(self.delete_orphans().await);
        }
        statuses.extend(outcome.policies.values().map(status::policy));
        let mut outdated = std::mem::replace(&mut self.others, statuses.iter().map(|(id, _)| id.clone()).collect());
        if let Some(routes) = routes {
            outdated.extend_from_slice(routes);
            statuses.extend(routes.iter().filter_map(|id| outcome.routes.get(id)).map(status::route));
        } else {
            outdated = self.statuses.lock().keys().cloned().collect();
            statuses.extend(outcome.routes.values().map(status::route));
        }
        self.publish(cluster.caches, outdated, statuses.into_iter().collect());
        results.into_iter().collect()
    }

    /// Deletes the Services once the Gateways' CRD is gone. The garbage collector cannot look up their owners then.
    async fn delete_orphans(&self) -> Result<(), Error> {
        let mut services = self.own.as_ref().map_or_else(Vec::new, |(services, _)| services.cache.list(""));
        services.retain(|service| {
            let mut owners = service.metadata.owner_references.iter();
            service.label(SERVICE_MANAGER) == Some(MANAGER) && owners.any(|owner| owner.kind == "Gateway")
        });
        if services.is_empty() {
            return Ok(());
        }
        // A CRD that only serves no version still has its objects.
        let selection = Selection::all().fields(format!("metadata.name={}.{GROUP}", Kind::Gateway.plural()));
        if self.client.list(&CUSTOM_RESOURCE_DEFINITIONS, &selection).await?.items.is_empty() {
            for service in services {
                delete(&self.client, &service).await?;
            }
        }
        Ok(())
    }

    /// Replaces the `outdated` statuses with the `new` ones.
    fn publish(&mut self, caches: Caches, mut outdated: Vec<Id>, new: HashMap<Id, Desired>) {
        let mut statuses = self.statuses.lock();
        outdated.retain(|id| !new.contains_key(id) && statuses.remove(id).is_some());
        for (id, status) in new {
            if statuses.get(&id) != Some(&status) {
                outdated.push(id.clone());
                statuses.insert(id, status);
            }
        }
        drop(statuses);
        let addresses = |caches: &Caches| Vec::from_iter(caches.iter().map(|(.., cache)| Arc::as_ptr(cache)));
        match &self.queue {
            Some((known, updates)) if addresses(known) == addresses(&caches) => drop(updates.send(outdated)),
            _ if caches.is_empty() => self.queue = None,
            _ => {
                let (updates, receiver) = mpsc::unbounded_channel();
                host::task::spawn(queue::run(self.client.clone(), caches.clone(), self.statuses.clone(), receiver));
                self.queue = Some((caches, updates));
            }
        }
    }

    /// Returns the Gateway's Service if it needs one.
    async fn write_service(
        &mut self,
        outcome: &GatewayOutcome,
        nodes: &[Arc<Node>],
        earlier: &mut Applied,
    ) -> Result<Option<Arc<Service>>, Error> {
        let Some((services, slices)) = self.own.as_ref().map(|it| (it.0.cache.clone(), it.1.cache.clone())) else {
            return Ok(None);
        };
        let gateway = outcome.gateway();
        let key = service_key(&outcome.gateway().key);
        let existing = services.by_key(&key);
        if outcome.ports.is_empty() {
            // A mistake in the Gateway does not cost it its address.
            if let Some(service) = existing.filter(|it| outcome.uses_shared_ports && owns(gateway, it)) {
                delete(&self.client, &service).await?;
            }
            return Ok(None);
        }
        if existing.as_ref().is_some_and(|service| !owns(gateway, service)) {
            return Err(Error::Config(format!("the Service {key} exists and does not belong to the Gateway")));
        }
        if existing.is_none() {
            // An apply would take over a Service that the cache does not show yet.
            match self.client.api::<Service>().get(&key.namespace, &key.name).await {
                Err(error) if error.is_not_found() => {}
                Ok(service) if owns(gateway, &service) => {}
                Ok(_) => return Err(Error::Config(format!("the Service {key} does not belong to the Gateway"))),
                Err(error) => return Err(error),
            }
        }
        let applied = self.apply(existing.clone(), service::service(outcome), earlier).await;
        // After a rejected change the stored Service still carries traffic, so its endpoints must follow the nodes.
        if let Some(service) = applied.as_ref().ok().cloned().or(existing) {
            for slice in service::slices(outcome, &service, nodes) {
                self.apply(slices.by_key(&Key::of(&slice)), slice, earlier).await?;
            }
        }
        applied.map(Some)
    }

    /// Applies an object unless neither it nor the stored one has changed since the last time.
    async fn apply<K: BuiltIn>(
        &mut self,
        cached: Option<Arc<K>>,
        object: Value,
        earlier: &mut Applied,
    ) -> Result<Arc<K>, Error> {
        let id = (K::KIND, Key::of(&object));
        let last = earlier.remove(&id).filter(|(last, _)| *last == object);
        let stored = match cached.filter(|it| last.is_some_and(|(_, version)| version == it.resource_version())) {
            Some(unchanged) => unchanged,
            None => {
                let patch = Patch::Apply { object: object.clone(), manager: MANAGER.into(), force: true };
                Arc::new(self.client.api::<K>().patch(&id.1.namespace, &id.1.name, &patch).await?)
            }
        };
        self.applied.insert(id, (object, stored.resource_version().into()));
        Ok(stored)
    }
}

async fn delete(client: &Client, service: &Service) -> Result<(), Error> {
    let options = DeleteOptions { uid: Some(service.uid().into()), ..DeleteOptions::default() };
    match client.api::<Service>().delete(service.namespace(), service.name(), &options).await {
        Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error),
        _ => Ok(()),
    }
}

/// Removes the Services, the built-in class, and all that our statuses say about traffic.
pub async fn remove(client: &Client) -> Result<(), Error> {
    let mut objects = Objects::default();
    for kind in Kind::ALL.into_iter().filter(|kind| *kind != Kind::ReferenceGrant) {
        let resource = kind.resource("v1");
        let items = match client.list(&resource, &Selection::all()).await {
            Err(error) if error.is_not_found() => continue,
            list => list?.items,
        };
        for item in items {
            let key = Key::of(&item);
            objects.set(kind, key.clone(), Some(&item));
            let gateway =
                objects.gateways.get(&key).filter(|it| kind == Kind::Gateway && objects.class_of(it).is_some());
            if let Some(gateway) = gateway {
                let key = service_key(&key);
                match client.api::<Service>().get(&key.namespace, &key.name).await {
                    Ok(service) if owns(gateway, &service) => delete(client, &service).await?,
                    Err(error) if !error.is_not_found() => return Err(error),
                    _ => {}
                }
            }
            if let Some(status) = status::merge(kind, &item, None, "") {
                queue::write(client, &resource, Arc::new(item), status).await?;
            }
        }
    }
    if objects.classes.get(&Key::new("", class::NAME)).is_some_and(|it| it.spec.controller_name == CONTROLLER) {
        client.delete(&Kind::GatewayClass.resource("v1"), "", class::NAME, &DeleteOptions::default()).await?;
    }
    Ok(())
}
